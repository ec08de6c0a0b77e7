"""Defines what users' workloads, oracles and faults see of a run: the cluster, its clients, and the
history of their calls."""

import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Literal, Protocol, TypeAlias, cast

import simpy

from quorker_core.errors import InvalidInput, NotApplied, Unknown
from quorker_core.packing import UserValue
from quorker_sim.cases.case import UsersCase
from quorker_sim.cases.faults import Fault
from quorker_sim.harness.evidence import Evidence
from quorker_sim.harness.injection import Duration, Injection
from quorker_sim.stories.events import NO_TRAIT, NOTHING, RUN, Detail, EventKind, Note, Trait
from quorker_sim.stories.foreign_text import recognized
from quorker_sim.stories.story import Story
from quorker_sim.stories.words import format_value
from quorker_sim.world.kernel import SimKernel
from quorker_sim.world.text import Tag, fill, tagged
from quorker_sim.world.units import MS
lazy from quorker_core.member.state_machine import StateMachine

TIMEOUT_MS: Final = 1_000
PATIENT_MS: Final = 20_000  # the timeout in `setup` and `check`, when no fault strikes
# A call that would return at once takes this long, so that time passes in a retry loop.
REFUSAL_MS: Final = 20
READS: Final = ("read", "read locally")
VERBS: Final = {
    "submit": "submits",
    "read": "reads",
    "read locally": "reads locally",
    "call": "calls",
    "ask": "asks",
}
Verb: TypeAlias = Literal["submit", "read", "read locally", "call", "ask"]
Done: TypeAlias = Callable[[UserValue, Exception | None], None]
"""Receives the value or the error of a call."""


@dataclass(slots=True, eq=False)
class ClientCall:
    """Records one call of a client, and its outcome once it has returned."""

    client: int
    """The number of the client, from 1."""
    verb: Verb
    """The method of the client: "submit", "read", "read locally", "call" or "ask"."""
    request: UserValue
    """The command, the query, or a tuple of the function and its arguments."""
    called_ns: int
    """The true time of the call."""
    returned_ns: int | None = None
    """The true time of the answer, or None while the call is open."""
    value: UserValue = None
    """The result, if the call succeeded."""
    error: Exception | None = None
    """The error, such as `Rejected`, `NotApplied` or `Unknown`."""
    host: int = 0
    """The host that `ask` addresses."""

    @property
    def ok(self) -> bool:
        """Return whether the call succeeded."""
        return self.returned_ns is not None and self.error is None

    @property
    def unknown(self) -> bool:
        """Return whether the client cannot know if the call took effect."""
        return self.returned_ns is None or isinstance(self.error, Unknown)

    @property
    def failed(self) -> bool:
        """Return whether the call was refused or not applied."""
        return not (self.ok or self.unknown)

    def __str__(self) -> str:
        return f"c{self.client} {request_words(self)} -> {_outcome_words(self)}"


class StartedCall(simpy.Event):
    """Happens when a call returns, and then gives its `ClientCall` to whoever has yielded it.

    Every simpy event has an `ok` and a `value` of its own, which would let a check of the call
    always pass. Here they are those of the call. simpy itself reads the private fields.
    """

    def __init__(self, env: simpy.Environment, call: ClientCall) -> None:
        super().__init__(env)
        self.defused = True  # The event never fails, so the kernel must not take `value` for its error.
        self._call = call

    @property
    def ok(self) -> bool:
        return self._returned().ok

    @property
    def unknown(self) -> bool:
        return self._returned().unknown

    @property
    def failed(self) -> bool:
        return self._returned().failed

    @property
    def value(self) -> UserValue:
        return self._returned().value

    @property
    def error(self) -> Exception | None:
        return self._returned().error

    def _returned(self) -> ClientCall:
        if not self.triggered:
            raise InvalidInput(
                f"the outcome of {request_words(self._call)} is read before the call has returned: "
                "a `yield` is missing, as in `call = yield client.submit(...)`"
            )
        return self._call


def request_words(call: ClientCall) -> str:
    if call.verb != "call":
        return format_value(call.request) + (f" of n{call.host}" if call.host else "")
    function, *arguments = call.request
    owner = getattr(getattr(function, "__self__", None), "name", None)  # the task of `enqueue`
    name = getattr(function, "__name__", type(function).__name__)
    return f"{f'{owner}.' if owner else ''}{name}({', '.join(map(format_value, arguments))})"


def outcome_name(call: ClientCall) -> str:
    if call.ok:
        return "ok"
    return "failed" if call.failed else "unknown"


def _outcome_words(call: ClientCall) -> str:
    if call.ok:
        return format_value(call.value)
    if call.unknown:
        return "Unknown"
    return (
        "NotApplied" if isinstance(call.error, NotApplied) else f"{type(call.error).__name__}: {call.error}"
    )


class Repeatable(Protocol):
    """Describes a record of calls that another process can repeat."""

    def packed(self) -> tuple[object, ...]:
        """Return MODULE:NAME of a function, and then its arguments, which msgpack can encode. The
        function repeats the calls, and describes the first difference, or returns "". The tuple is
        empty if the calls cannot be repeated."""
        ...


class SimulatedCluster(ABC):
    """Gives access to one run. Every workload, oracle and fault has it as `self.cluster`."""

    env: SimKernel
    """The `simpy.Environment` of the run. Its time is in nanoseconds."""
    clients: list[SimulatedClient]
    """The clients. Each lives in its own process, or in that of a member."""
    history: list[ClientCall]
    """All calls so far, in the order in which they began."""

    def __init__(self, case: UsersCase, env: SimKernel, story: Story | None) -> None:
        self.case = case
        self.env = env
        self.history = []
        count = case.subject.clients
        self.clients = [SimulatedClient(self, number) for number in range(1, count + 1)]
        self.on_returned: Callable[[ClientCall], None] = lambda _: None
        self.on_stuck: Callable[[], None] = lambda: None  # may add to the story why something hangs
        self.timeout_ms = PATIENT_MS
        self.is_checking = False  # whether the `check` methods have begun
        self.calls_before_checks = 0
        self.faults_end_ns: int | None = None  # of the faults that have begun
        self.journal: Repeatable | None = None
        self.undecided = 0  # how many oracles have reached no verdict
        self.evidence = Evidence()
        self.resolve: Callable[[Fault], Fault]
        self.on_inject: Callable[[Fault, str], None]
        self.on_query: Callable[[str, str, Sequence[object]], list[tuple[UserValue, ...]]] | None = None
        self.stage: object = None  # the engine of the run
        self.story = story

    @property
    def members(self) -> list[int]:
        """Return the numbers of the members, from 1."""
        return [*self.case.nodes]

    @property
    @abstractmethod
    def leader(self) -> int | None:
        """Return the number of the member that leads, or None."""

    @property
    @abstractmethod
    def is_calm(self) -> bool:
        """Return whether all faults have ended."""

    @property
    @abstractmethod
    def machine(self) -> UserValue:
        """Return the state machine of the member that has applied the most. Do not change it."""

    @property
    def hosts(self) -> dict[int, UserValue]:
        """Return the `Host` objects that are running, by their numbers. Do not change them."""
        raise InvalidInput("`hosts` needs a simulation of Hosts")

    def sleep(self, ms: float) -> simpy.Timeout:
        """Return an event that happens after `ms` milliseconds of true time."""
        return self.env.timeout(round(ms * MS))

    def inject(
        self,
        kind: str,
        member: int | str = 1,
        *,
        duration: Duration | None = None,
        ms: float | None = None,
        amount: Duration | Sequence[int] | Sequence[str] = 0,
        peer: int | str = 0,
        step: str = "none",
        nth: int = 1,
    ) -> simpy.Timeout:
        """Begin a built-in fault, and return the event of its end. The run waits for that end.
        After the simulation's `duration`, no fault begins.

        Args:
            kind: The fault, such as "crash" or "isolate". `quorker sim keys --all` lists them.
            member: Whom it strikes: the number of a member or host, "leader", "follower", or a name
                in `Programs`. For a fault of clients, it is the number of the client.
            duration: How long it lasts: seconds, a `timedelta`, or a text such as "400ms". It can
                be up to 10 minutes.
            ms: The same in milliseconds.
            amount: Its size, as in a scenario file: "5s" for a "wall-jump", 0.05 for a
                "clock-rate", or one side of a "split", such as `[1, 2]` or `["a", "b"]`. Write the
                unit of a duration. A plain number means microseconds for `slow-pair` and
                `slow-node`, nanoseconds for `slow-applier`, and milliseconds otherwise.
            peer: The number or the name of the other end of a "link" or a "slow-pair".
            step: A step of `Programs` or `Hosts` for which the fault waits, such as "after-commit".
                `member` can then be "all". The returned event does not wait for the step.
            nth: The fault strikes when the step is reached for this time.
        """
        injection = Injection(self.case, kind, member, step, nth)
        fault = injection.fault(injection.length_ns(ms, duration), amount, peer, self.resolve)
        self.evidence.orders.add(injection.demands)
        self.on_inject(fault, f"line {sys._getframe(1).f_lineno}: {injection.call}")  # pyright: ignore[reportPrivateUsage]
        return self.env.timeout(fault.for_ns)

    def query(self, host: str, sql: str, *parameters: object) -> list[tuple[UserValue, ...]]:
        """Return rows of the committed data of a `Postgres`, at once and whatever the faults.
        Numbers, booleans, bytes, JSON, UUIDs, dates and times become Python values, and other types
        are text.

        Args:
            host: The name of the database's host in `Programs`.
            sql: One statement that only reads.
            parameters: The values for `$1`, `$2` and so on.
        """
        if self.on_query is None:
            raise InvalidInput("`query` needs a simulation of Programs with a Postgres")
        return self.on_query(host, sql, parameters)

    def sometimes(self, name: str, condition: object = True) -> None:
        """Demand that a situation occurs in at least one run of a search.

        Args:
            name: The situation, such as "a swap loses a race". If this call itself may never be
                reached, list the name in the `sometimes` of the `Simulation` too.
            condition: Whether the situation has occurred now.
        """
        if not isinstance(cast("object", name), str):
            raise InvalidInput(f"sometimes({name!r}, ...): pass the name first, and then the condition")
        if callable(condition):
            raise InvalidInput(f"sometimes({name!r}, {condition!r}): call the function, and pass its result")
        self.evidence.sometimes[name] += bool(condition)

    def upgrade(self, machine: type[StateMachine]) -> simpy.Process:
        """Restart the members one by one with a new class of the state machine, and let the cluster
        switch to its `code_version`. Return the event of the end. An upgrade stops where it is when
        all faults end. If the class drops a `previous_code`, the restarts begin only when no member
        needs that code any more.

        The simulation proposes the switch itself, and its summary says in how many runs the cluster
        has switched.
        """
        raise InvalidInput(f"upgrade({machine!r}) needs a simulation of a state machine")

    def log(self, text: str) -> None:
        """Add a line to the run's story, which is the list of its events."""
        if self.story is not None:
            self.story.begin(RUN, EventKind.OPERATION, text)

    # ------------------------------------------------------------------ for the simulators

    def note_fault(self, for_ns: int = 0) -> None:
        """Record that a built-in or custom fault lasts at least this long from now on."""
        self.faults_end_ns = max(self.faults_end_ns or 0, self.env.now + for_ns)

    @abstractmethod
    def _send(self, call: ClientCall, timeout_ms: int, done: Done) -> None:
        """Start a call, and pass its outcome to `done` exactly once."""

    def named_function(self, target: str) -> Callable[..., object]:
        raise InvalidInput(f"cannot call {target!r}: only with Programs can a function be named")

    def start_call(
        self, client: int, verb: Verb, request: object, timeout_ms: int | None, host: int = 0
    ) -> StartedCall:
        """Start a call for `SimulatedClient`, and return the event of its return."""
        call = ClientCall(client, verb, request, self.env.now, host=host)
        returned = StartedCall(self.env, call)
        if timeout_ms is not None and timeout_ms < 1:
            raise InvalidInput(f"timeout_ms is {timeout_ms}: it must be at least 1")
        began = self._tell(call, NOTHING)
        self._send(call, timeout_ms or self.timeout_ms, partial(self._on_done, call, returned, began))
        self.history.append(call)
        return returned

    def _on_done(
        self, call: ClientCall, returned: simpy.Event, began: int, value: object, error: Exception | None
    ) -> None:
        def finish(_: object) -> None:
            call.returned_ns = self.env.now
            call.value = value
            call.error = error
            self._tell(call, began)
            self.on_returned(call)
            returned.succeed(call)

        self.env.after(REFUSAL_MS * MS if self.env.now == call.called_ns else 0, finish)

    def _tell(self, call: ClientCall, began: int) -> int:
        """Add the start or the return of a call to the story (the run's list of events), and return
        the event's number."""
        if self.story is None:
            return NOTHING
        request = tagged(Tag.REQUEST, request_words(call))
        note = Note(request, Trait.READ if call.verb in READS else NO_TRAIT, f"{VERBS[call.verb]} ")
        details: dict[str, Detail] = {"call": call.verb}
        if began:
            note = Note(fill("gets {} for {}", recognized(_outcome_words(call)), request))
            details |= {"began": began, "outcome": outcome_name(call), "result": _outcome_words(call)}
        return self.story.begin(f"c{call.client}", EventKind.OPERATION, note, (began,), **details)


class SimulatedClient:
    """Makes calls to the cluster. Each method returns a simpy event, and yielding that event gives
    the finished `ClientCall`. Errors of the cluster are not raised, but kept in the call. Once
    the call has returned, the event has its `ok`, `failed`, `unknown`, `value` and `error` too.

    The default timeout is one second, and 20 seconds in `setup` and `check`.
    """

    id: int
    """The number of the client, from 1."""

    def __init__(self, cluster: SimulatedCluster, number: int) -> None:
        self.id = number
        self._cluster = cluster

    def submit(self, command: object, *, timeout_ms: int | None = None) -> StartedCall:
        """Send a command to the state machine. The client retries it safely until the timeout."""
        return self._cluster.start_call(self.id, "submit", command, timeout_ms)

    def read(self, query: object, *, local: bool = False, timeout_ms: int | None = None) -> StartedCall:
        """Send a query to the state machine.

        Args:
            query: The argument of the machine's `read`.
            local: Whether the member answers without the leader, from a state that may be old.
            timeout_ms: How long the client waits for the answer.
        """
        return self._cluster.start_call(self.id, "read locally" if local else "read", query, timeout_ms)

    def call(
        self, function: Callable[..., object] | str, *args: object, timeout_ms: int | None = None
    ) -> StartedCall:
        """Call a sync or async function in the client's process, which reaches the App or the
        programs. The outcome is `Unknown` if the process dies or the time runs out. With
        `Programs`, it is also `Unknown` if the function raises an I/O error or that of a library.
        There, `function` can also be "module:function". The client then imports its own copy of the
        module, whose variables last until the client crashes.

        The call has failed if its client is down when it begins, or if the function raises
        quorker's `Rejected` or `NotApplied`.

        With `Programs`, a sync call that runs out of time is interrupted where it waits, by an
        exception that is no `Exception`. Close its sockets with `with` or `finally`, or they stay
        open until the client crashes.

        With `Programs`, a call in `check` that runs out of time fails the run. If you pass a
        `timeout_ms` below 5,000, the call counts as a poll, and only stays `unknown`.
        `expected_errors=[TimeoutError]` allows all timeouts.
        """
        if any(isinstance(each, ClientCall | StartedCall) for each in args):
            raise InvalidInput(
                "an argument of `client.call` is another call, not its result: "
                "check `call.ok`, and pass `call.value`"
            )
        if isinstance(function, str):
            function = self._cluster.named_function(function)
        return self._cluster.start_call(self.id, "call", (function, *args), timeout_ms)

    def ask(self, host: int, request: object, *, timeout_ms: int | None = None) -> StartedCall:
        """Send a request once to the `on_request` of a `Host`. The outcome is `Unknown` if no reply
        arrives in time.

        Args:
            host: The number of the host, from 1.
            request: Any value. The host gets a copy.
            timeout_ms: How long the client waits for the reply.
        """
        return self._cluster.start_call(self.id, "ask", request, timeout_ms, host)
