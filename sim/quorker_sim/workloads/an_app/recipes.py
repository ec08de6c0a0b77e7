"""Runs durable tasks that are written by hand, and whose end is known whatever fails meanwhile.

They have what drawn bodies lack: sync code in threads, mistakes that must quarantine a job, and a
second version of their code for `quorker job check`. They have no call, so the timeline skips them.
"""

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final, NamedTuple, cast

import trio
from msgspec import Struct

from quorker import App, JobNotFound, Retry, Step, StepFailed, WaitTimeout, current_job
from quorker.client.operations import run_async
from quorker.durable.checking import check_job, pack_jobs, read_unfinished, unpack_jobs
from quorker.jobs import AnyHandle
from quorker.values.aliases import UserFunction
from quorker_core.jobs.records.lifecycle import FAILED, QUARANTINED, SUCCEEDED
from quorker_sim.stack_engine.threads import run_in_thread, start_and_join
from quorker_sim.stack_engine.violation_words import mismatch
from quorker_sim.workloads.an_app.calls import PAYLOAD_BYTES_MAX
from quorker_sim.workloads.an_app.program import Program, this_program
from quorker_sim.workloads.an_app.timeline import AS_DECLARED, require
from quorker_sim.workloads.an_app.workflows import MATCHED
from quorker_sim.world.randomness import Stream

# Other tasks get the name of their `TaskCall` as first argument. These tasks have no such name.
NO_CALL: Final = ""
WAIT_SECONDS: Final = 0.4
ONCE: Final = Retry(max=0)


class Basket(Struct):
    number: int
    items: list[str] = []


class Address(NamedTuple):
    street: str
    floor: int = 0


def _double(number: int, _detail: Any = None) -> int:
    return 2 * number


def _divide(number: int) -> float:
    return 1 / number


def _no_parameters() -> None: ...


def _repeat(text: str) -> str:
    return 2 * PAYLOAD_BYTES_MAX * text


async def _triple(number: int) -> int:
    await trio.sleep(0.02)
    return 3 * number


double: Final = Step(_double, name="double", timeout=5, undo=Step(_double, name="halve"))
divide: Final = Step(_divide, name="divide", retry=Retry(max=1, delays=[0.02]))
repeat: Final = Step(_repeat, name="repeat")
triple: Final = Step(_triple, name="triple")


# ---------------------------------------------------------------------- correct bodies


def sync_order(_: str, restarts: int = 0) -> list[int]:
    if not restarts:
        current_job.restart(NO_CALL, 1)
    current_job.publish("stage", (current_job.now(), current_job.uuid(), current_job.version))
    first = double(1, [Basket(number=1, items=["tea"]), Address("High Street"), bytearray(b"x")])
    child = this_program.get().app.tasks["sync_child"].enqueue(NO_CALL, first)
    child.signal("factor", 5)
    current_job.wait_any(child, "never")
    current_job.sleep(WAIT_SECONDS)
    branches = current_job.gather(partial(double, 3), child.result)
    current_job.commit()
    return [first, *branches]


def sync_child(_: str, number: int) -> int:
    with suppress(WaitTimeout):
        current_job.receive("never", timeout=0.01)
    with suppress(StepFailed):
        divide(0)
    return double.using(key="only")(number) * current_job.receive("factor", int)


def sync_failure(_: str) -> float:
    double(1)
    current_job.sleep(WAIT_SECONDS)
    return divide(0)


def sync_reminder(_: str, numbers: Sequence[int] = (1, 1, 2)) -> int:
    for number in numbers:
        divide(number)
    current_job.sleep(2 * WAIT_SECONDS)
    return double(3)


def large_values(_: str, text: str = "") -> int:
    if not text:
        current_job.restart(NO_CALL, repeat("x"))
    return len(text)


def catches_everything(_: str) -> bool:
    while True:
        with suppress(BaseException):
            current_job.sleep(0.05)
            return True


def uses_a_thread(_: str) -> int:
    results: list[int] = []
    start_and_join(lambda: results.append(_double(2)))
    return double(results[0])


async def race(_: str) -> int:
    """Race two steps with keys in concurrent trio tasks, and cancel the slower one."""
    results: list[int] = []

    async def run(key: str) -> None:
        results.append(await triple.using(key=key)(2))
        nursery.cancel_scope.cancel()

    await current_job.apublish("stage", (await current_job.anow(), await current_job.auuid()))
    async with trio.open_nursery() as nursery:
        for key in ("left", "right"):
            nursery.start_soon(run, key)
    await current_job.asleep(0.01)
    return results[0]


# ---------------------------------------------------------------------- mistakes


def step_in_a_thread(_: str) -> int:
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(double, 1).result()


_WRONG_CALLS: Final[tuple[Callable[[AnyHandle], object], ...]] = (
    lambda job: job.state(),
    lambda job: job.result(),
    lambda job: double(1, job),
    lambda _: double(1, object()),
    lambda _: [double.using(key="same")(1) for _ in range(2)],
    lambda _: current_job.gather(current_job.commit),
    lambda _: current_job.gather(cast("Any", 7)),
    lambda _: current_job.sleep(),
    lambda _: current_job.receive("paid", 60),
    lambda _: current_job.wait_any(),
    lambda _: Step(_double, name="twice", undo=Step(_no_parameters))(1),
    lambda _: this_program.get().app.queues.pause("other"),
)


def makes_a_wrong_call(_: str, number: int) -> None:
    _WRONG_CALLS[number](this_program.get().app.job(current_job.id))


async def blocks_the_loop(_: str) -> None:
    current_job.sleep(1)


async def step_in_a_nursery(_: str) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(triple, 1)


async def forgets_to_await(_: str) -> None:
    triple(1)  # type: ignore[unused-coroutine]


async def cancels_a_wait(_: str) -> None:
    with trio.move_on_after(0.05):
        await current_job.asleep(365 * 86_400)  # longer than any error of a wall clock


# ---------------------------------------------------------------------- deploys


def _divide_to_text(number: int) -> str:
    return str(1 / number)


def reordered(_: str) -> object:
    divide(2)
    current_job.sleep(2 * WAIT_SECONDS)
    current_job.wait_any("factor")
    current_job.receive("factor", int)
    double(1)
    return divide(1)


def with_another_type(_: str) -> object:
    return Step(_divide_to_text, name="divide")(1)


def with_a_new_parameter(_: str, required: int) -> int:
    return required


def with_an_early_end(_: str) -> None:
    divide(1)


def _dividing(*numbers: int) -> UserFunction:
    def changed(_: str) -> int:
        return sync_reminder(_, numbers)

    changed.__name__ = f"dividing {numbers}"
    return changed


HARMFUL_CHANGES: Final[tuple[UserFunction, ...]] = (
    reordered,
    with_another_type,
    with_a_new_parameter,
    with_an_early_end,
    _dividing(1, 2),  # Either of the equal calls may be gone.
    _dividing(1, 1, 3),
)
HARMLESS_CHANGES: Final = _dividing(2, 1, 1), _dividing(1, 1)


class Recipe(NamedTuple):
    """Says how the job of a hand-written durable task must end."""

    body: UserFunction
    state: str = QUARANTINED
    result: object = None
    arguments: tuple[object, ...] = ()


REMINDER: Final = Recipe(sync_reminder, SUCCEEDED, 6)
CORRECT: Final = (
    Recipe(sync_order, SUCCEEDED, [2, 6, 20]),
    Recipe(sync_failure, FAILED),
    Recipe(large_values, SUCCEEDED, 2 * PAYLOAD_BYTES_MAX),
    Recipe(catches_everything, SUCCEEDED, result=True),
    Recipe(uses_a_thread, SUCCEEDED, 8),
    Recipe(race, SUCCEEDED, 6),
)
MISTAKES: Final = (
    *map(Recipe, (step_in_a_thread, step_in_a_nursery, forgets_to_await, cancels_a_wait, blocks_the_loop)),
    *(Recipe(makes_a_wrong_call, arguments=(number,)) for number in range(len(_WRONG_CALLS))),
)
RECIPES: Final = (REMINDER, *CORRECT, *MISTAKES)
BODIES: Final[Mapping[str, UserFunction]] = {
    body.__name__: body for body in (sync_child, *(recipe.body for recipe in RECIPES))
}


def add_recipes(app: App, bodies: Mapping[str, UserFunction] = BODIES) -> App:
    for name, body in bodies.items():
        app.task(
            name=name, durable=True, retry=ONCE, runs_in="trio" if iscoroutinefunction(body) else "thread"
        )(body)
    return app


class RecipeJobs:
    """Enqueues the hand-written durable tasks (recipes), and remembers their jobs until a
    restore."""

    def __init__(self) -> None:
        self.jobs: dict[str, Recipe] = {}

    async def enqueue(self, program: Program, draw: Stream) -> None:
        """Enqueue some hand-written durable tasks, and run `quorker job check` while they wait."""
        for recipe in (REMINDER, *draw.sample(CORRECT, 2), *draw.sample(MISTAKES, 4)):
            era = program.ledger.era
            task = program.app.tasks[recipe.body.__name__]
            job = await task.aenqueue(NO_CALL, *recipe.arguments)
            if era == program.ledger.era:
                self.jobs[job.id] = recipe
        await trio.sleep(WAIT_SECONDS / 2)
        await _check_code(program)

    async def check_ends(self, program: Program) -> None:
        for job_id, recipe in self.jobs.items():
            with suppress(JobNotFound):  # The timeline judges which jobs may be gone.
                state = await (job := program.app.job(job_id)).astate()
                end = state, await job.aresult() if state == SUCCEEDED else None
                is_right = end == (recipe.state, recipe.result)
                wrong = mismatch(("state", "result"), end, (recipe.state, recipe.result))
                problem = f"{job_id} ({recipe.body.__name__}{recipe.arguments}) ends with {wrong}"
                require(is_right, AS_DECLARED, problem, job=job_id)


async def _check_code(program: Program) -> None:
    """Check that `quorker job check` accepts the running code, and refuses only harmful changes."""
    for job in unpack_jobs(pack_jobs(await run_async(program.app, read_unfinished(program.app)))):
        if job.grant.task == "sync_reminder":
            problem = (await run_in_thread(partial(check_job, program.app, job))).problem
            detail = f"unchanged code cannot continue {job.grant.job_id}: {problem}"
            require(not problem, MATCHED, detail, job=job.grant.job_id)
        if job.grant.task == "sync_reminder" and [each.state for each in job.records][3:] == ["waiting"]:
            for body in (*HARMFUL_CHANGES, *HARMLESS_CHANGES):
                changed = add_recipes(App("default"), {"sync_reminder": body})
                problem = (await run_in_thread(partial(check_job, changed, job))).problem
                is_right = bool(problem) == (body in HARMFUL_CHANGES)
                detail = (
                    f"`job check` misjudges {body.__name__} for {job.grant.job_id}: {problem or 'no harm'}"
                )
                require(is_right, MATCHED, detail, job=job.grant.job_id)
