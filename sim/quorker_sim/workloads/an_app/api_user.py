"""Calls operations of the public API with drawn arguments, and judges their outcomes.

Other processes change the store during a read. So the expected answer is computed again after each
log entry, and a read is judged only if that answer has stayed the same. A wait is also judged if
its job or batch has finished meanwhile.
"""

from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from itertools import product
from typing import Any, Final

import trio

from quorker import InvalidInput, JobNotFound, QuorkerError, Rejected
from quorker.errors import OperationError
from quorker.records import Page
from quorker_sim.stack_engine.threads import run_in_thread
from quorker_sim.workloads.an_app.answers import ANSWERS, UNSURE, disagreement, expected_answer, is_error
from quorker_sim.workloads.an_app.arguments import Arguments
from quorker_sim.workloads.an_app.calls import TaskCall, ms_of
from quorker_sim.workloads.an_app.effects import CHECKS
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.public_api import OPERATIONS
from quorker_sim.workloads.an_app.timeline import AS_ASKED, KEPT, RIGHT, require
from quorker_sim.workloads.an_app.uses import Use, this_use
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import Violation
from quorker_transport.clock import wall_ms

LEVEL_MIN: Final = 6  # Below this format level, the App falls back to other commands.
LATE_SECONDS: Final = 0.25  # Without faults, a wait ends within this time after its reason.
PAGES_MAX: Final = 12  # Further pages are large, to save time.
UNDONE_BY: Final[Mapping[str, str]] = {
    "Queues.pause": "Queues.resume",
    "Workers.pause": "Workers.resume",
    "Tenants.set": "Tenants.reset",
    "Limits.set": "Limits.reset",
}
"""Maps each operation that holds jobs back to the one that lets them run again."""
INTENTS: Final[Mapping[str, str]] = {
    "JobHandle.cancel": "cancelled",
    "JobHandle.delete": "deleted",
    "JobHandle.requeue": "moved",
    "JobHandle.reschedule": "moved",
    "BatchHandle.cancel": "deleted",
}
"""Maps an operation to the set of `Intents` that gets the id of its target."""


class ApiUser:
    """Makes drawn calls for one action, one after the other."""

    def __init__(self, program: Program, draw: Stream, new_call: Callable[..., TaskCall]) -> None:
        self._program = program
        self._ledger = program.ledger
        self._draw = draw
        self._new_call = new_call
        self._handles: dict[str, object] = {}  # the newest job and batch, which half of the calls use again

    async def use_some(self, count: int, *prefixes: str, target: object = None) -> None:
        """Call `count` of the operations whose names begin with one of the prefixes. Then end the
        pauses and remove the rules that they have made."""
        forms = [*product((name for name in OPERATIONS if name.startswith(prefixes)), (False, True))]
        uses = [await self.use(name, target, is_sync) for name, is_sync in self._draw.sample(forms, count)]
        for use in (each for each in uses if each and each.operation.name in UNDONE_BY):
            await trio.sleep(self._draw.log_uniform(20, 600) / 1000)
            await self.use(UNDONE_BY[use.operation.name], name=use["name"])

    async def use(
        self, operation: str, target: object = None, is_sync: bool | None = None, /, **given: object
    ) -> Use | None:
        """Call an operation, and judge it. A timeout or another failure of the cluster is no error
        here, and neither is a refusal, because the oracles of the log judge those."""
        if self._ledger.level < LEVEL_MIN:
            return None
        owner = OPERATIONS[operation].owner
        target = target or self._draw.choice((self._handles.get(owner), None))
        use = Use(self._program, OPERATIONS[operation], target, given)
        Arguments(use, self._draw, self._new_call).fill()
        if owner.endswith("Handle"):
            self._handles[owner] = use.target
        if operation in INTENTS:
            getattr(self._ledger.intents, INTENTS[operation]).add(use.target.id)
        connection = self._program.connection
        before = self._ledger.era, connection.session_id
        use.before = dict(self._program.timeline.jobs)
        with self._expected_answers(use) as answers:
            await connection.query("clock", {}, consistency="linearizable")  # The member catches up.
            began = trio.current_time()
            await self._perform(use, is_sync=bool(self._draw.below(2)) if is_sync is None else is_sync)
        if before == (self._ledger.era, connection.session_id) and not _has_failed(use):
            process = self._program.process
            with process.judging(who=process.name, job=use.target.id if owner == "JobHandle" else ""):
                self._judge(use, answers, began)
        return use

    @contextmanager
    def _expected_answers(self, use: Use) -> Generator[Sequence[tuple[float, object]]]:
        """Collect each expected answer of a read during the block, with the time since which it
        holds."""
        answers: list[tuple[float, object]] = []

        def look() -> None:
            if use.operation.name in ANSWERS and len(answers) <= 2:
                answer = expected_answer(use)
                if not answers or answer != answers[-1][1]:
                    answers.append((trio.current_time(), answer))

        with self._ledger.watching(self._program.process, look):
            yield answers

    async def _perform(self, use: Use, *, is_sync: bool) -> None:
        self._program.tell(f"calls {use} in a thread" if is_sync else f"calls {use}")
        use.began_wt = wall_ms()
        try:
            with this_use.set(use):
                use.outcome = await self._all_pages(use, partial(self._call, use, is_sync=is_sync))
        except QuorkerError as error:
            use.outcome = error
        use.ended_wt = wall_ms()
        self._program.tell(f"is told {use.outcome!r:.200}")

    async def _call(self, use: Use, *, is_sync: bool, **more: object) -> Any:
        method = use.operation.method
        args = list[object]()
        kwargs = use.given | more
        if use.operation.owner == "Task":
            name, key, parcel = use.calls[0].arguments
            by_name = self._draw.below(2)
            args += [name] if by_name else [name, key, parcel]
            kwargs |= {"parcel": parcel, "key": key} if by_name else {}
        call = partial(getattr(use.target, method if is_sync else f"a{method}"), *args, **kwargs)
        send: Callable[[], Awaitable[Any]] = partial(run_in_thread, call) if is_sync else call
        if not use.calls or use.operation.owner == "Schedules":
            return await send()
        if method == "enqueue_many":
            return await self._program.enqueue(use.calls, send)

        async def send_one() -> list[Any]:
            return [await send()]

        return (await self._program.enqueue(use.calls, send_one))[0]

    async def _all_pages(self, use: Use, call: Callable[..., Awaitable[Any]]) -> object:
        """Return the result of a call. If it is a page, return the items of all pages."""
        page: Any = await call()
        if page.__class__ != Page:
            return page
        items = list[object]()
        limit = use["limit"]
        for number in range(1, 10 * PAGES_MAX):
            require(
                len(page) <= limit,
                RIGHT,
                f"{use} returns {len(page)} items, with a limit of {limit}",
                who=use.caller,
            )
            items += page
            if not page.after:
                return items
            limit = limit if number < PAGES_MAX else 700
            page = await call(after=page.after, limit=limit)
        raise Violation(RIGHT, f"the pages of {use} do not end", who=use.caller)

    def _judge(self, use: Use, answers: Sequence[tuple[float, object]], began: float) -> None:
        # A key with several holders is rightly refused. Answers after the third are not collected.
        may_be_ambiguous = use.operation.name == "App.find_job" and (
            len(answers) > 2 or any(is_error(answer, InvalidInput) for _, answer in answers)
        )
        require(
            not isinstance(use.outcome, InvalidInput) or may_be_ambiguous,
            AS_ASKED,
            f"{use} raises {use.outcome!r}",
            who=use.caller,
        )
        if use.operation.owner == "JobHandle" and isinstance(use.outcome, JobNotFound):
            must_exist = use.target.id in use.before and self._program.timeline.must_exist(use.target.id)
            require(
                not must_exist or self._ledger.may_have_gaps,
                KEPT,
                f"{use} does not find its job",
                who=use.caller,
            )
        if not answers:
            CHECKS[use.operation.name](use)
            return
        expected = [answer for _, answer in answers]
        has_finished = len(expected) == 2 and is_error(expected[0], TimeoutError)
        if any(each is UNSURE for each in expected) or (expected[1:] and not has_finished):
            return
        self._ledger.world.note("answer of the API judged")
        problems = [disagreement(use.outcome, each) for each in expected]
        require(not all(problems), RIGHT, f"{use} returns {problems[-1]}", who=use.caller)
        if "timeout" in use.given:
            self._check_wait(use, began, answers[-1][0] if has_finished and not problems[-1] else None)

    def _check_wait(self, use: Use, began: float, finished: float | None) -> None:
        """Check that a wait ends neither before its timeout nor long after its reason."""
        intents = self._ledger.intents
        now = trio.current_time()
        due = began + ms_of(use["timeout"]) / 1000
        if not intents.is_quiet or not intents.is_fast or self._ledger.world.slow_readers:
            return
        is_early = isinstance(use.outcome, TimeoutError) and now - began < 0.9 * (
            due - began
        )  # Clocks drift.
        # A wait for several jobs may wait for the last one after the first one has failed.
        reason = (
            due if finished is None or use.operation.method == "results" else min(due, max(began, finished))
        )
        problem = f"{use} ends too {'early' if is_early else 'late'}, after {now - began:.3f} s"
        require(not is_early and now <= reason + LATE_SECONDS, RIGHT, problem, who=use.caller)


def _has_failed(use: Use) -> bool:
    """Return whether the cluster has failed to answer, or has refused for a reason that the App
    passes on as it is."""
    is_translated = isinstance(use.outcome, Rejected) and use.outcome.reason in ("not_found", "wrong_state")
    return isinstance(use.outcome, OperationError) and not is_translated
