"""Runs a user's workloads, oracles and faults against ordinary trio or asyncio programs, perhaps
beside the real members and workers of an App.

A run shares its process with the test, so it must clean up after its programs. Only the `atexit`
handlers of a named program's own modules run, when it exits. A shared library keeps those that it
registers at its import, but if a program has imported it first, they are stopped with a message
before they change a real file or connect. One that it registers in a call from a program never
runs, and such a `weakref.finalize` can do neither. If your test needs them, use the library once
before the run.

A handler that a program adds to a logger, even through a shared library, is removed after the run,
and is not closed at the exit. Your test can add it again, but a `FileHandler` stays silent.

Reference cycles that are made and dropped during a run are freed at its end, also those of your
test and its threads. If a finalizer would then change a real file, use the network, or start a
thread or a process, it is stopped, and a search warns. The tracebacks of programs lose their local
variables. If a program calls `gc.collect()`, older garbage of your test is finalized on the
simulated disk.
"""

import re
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, Final, Literal, Self

import trio
from simpy.events import ProcessGenerator

from quorker import App
from quorker.isolation.effects import AllowedReal
from quorker.isolation.error_rule import ExpectedError, ExpectedErrors, checked_classes, expected_classes
from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.outcome import ApplyResult
from quorker_core.raft.messages import Entry
from quorker_sim.cases.case import NODES_MAX, Case, UsersCase, by_time
from quorker_sim.cases.fault_rules import CALL_STEPS, STEPS, without_idle_faults
from quorker_sim.cases.fault_table import OF_CLIENTS, OF_SIDES, rule_of
from quorker_sim.cases.faults import Fault, FaultKind, Step, Target
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.units import NODES
from quorker_sim.cluster.cases.knobs import JobsKnobs
from quorker_sim.cluster.cases.subjects import SimulationOnStack
from quorker_sim.harness.director import Part
from quorker_sim.harness.durations import QUIET_EVERY
from quorker_sim.harness.handles import SimulatedCluster
from quorker_sim.harness.phases import Resolve
from quorker_sim.harness.simulated_code import SimulatedCode, at_fixed_times
from quorker_sim.harness.sparing import Sparing, numbers_of
from quorker_sim.harness.step_drawing import (
    at_steps,
    in_bursts,
    with_crashes,
    with_cuts,
    with_holds,
    with_late_commits,
    with_lost_replies,
)
from quorker_sim.harness.summary import harmless
from quorker_sim.harness.tracebacks import traceback_lines
from quorker_sim.programs.app_cases import (
    DRAWN_ON_STACK,
    CodeOnStack,
    app_case,
    with_faults_around_clients,
)
from quorker_sim.programs.databases.drivers.for_green_threads import refuse_earlier_patch
from quorker_sim.programs.databases.drivers.loading import simulated_drivers
from quorker_sim.programs.databases.drivers.stored_methods import refuse_stored_methods
from quorker_sim.programs.databases.service import SETUP_LEAD_MS, Service
from quorker_sim.programs.databases.setup import setup_case, setup_installation, surroundings
from quorker_sim.programs.disk.guard import allow_real_changes
from quorker_sim.programs.disk.leftovers import drop_variables, guarding_real_machine
from quorker_sim.programs.disk.overlay import checked_paths
from quorker_sim.programs.disk.turns import TURNS
from quorker_sim.programs.faults.fault_drawing import CLIENTS, FaultDrawing, with_followers
from quorker_sim.programs.faults.gentle_seeds import (
    FAST_EVERY,
    FIRST_REQUESTS,
    LONG_HOLD_NS,
    Mix,
    mix_of,
    swept_kind,
    with_gentle_faults,
    with_slow_and_fast_periods,
    without_faults,
)
from quorker_sim.programs.faults.host_faults import OF_ONE_HOST, HostStrike
from quorker_sim.programs.network import asyncio_loop
from quorker_sim.programs.network.starting_servers import StartingServers
from quorker_sim.programs.network.trio_sockets import TrioSockets
from quorker_sim.programs.processes.beside_app import AppConnections
from quorker_sim.programs.processes.caller import Caller, tell_waits
from quorker_sim.programs.processes.helper_commands import Commands, answering, checked_answers
from quorker_sim.programs.processes.hosts import Installation, ProgramStack
from quorker_sim.programs.processes.named_programs import (
    Main,
    NamedProgram,
    Program,
    hosts_keeping_variables,
    program_of,
)
from quorker_sim.programs.processes.own_packages import checked_packages, expect_own_module, owning
from quorker_sim.programs.processes.process import STAYING, ProgramProcess
from quorker_sim.programs.stack_run import TimelineRun
from quorker_sim.programs.standard_library import simulated_library
from quorker_sim.programs.storage_api.calls import watching_storage
from quorker_sim.programs.storage_api.drawing import with_call_faults, with_gentle_call_faults
from quorker_sim.programs.storage_api.liveness import is_of_api
from quorker_sim.programs.storage_api.story import StorageStory
from quorker_sim.programs.threading.long_pauses import LONG_PAUSES
from quorker_sim.programs.threading.pause_drawing import with_thread_pauses
from quorker_sim.programs.time.recovery import reset_clocks, tell_wrong_clocks
from quorker_sim.programs.verdict.before_faults import is_plain
from quorker_sim.programs.verdict.ending import judge_ending
from quorker_sim.stack_engine.faults import Strike
from quorker_sim.stack_engine.process import Process
from quorker_sim.stories.events import ENDS, LOG, NEMESIS, RUN, EventKind
from quorker_sim.stories.story import Story
from quorker_sim.stories.trace import Trace
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.randomness import Stream
from quorker_sim.world.units import MS, SECOND
from quorker_sim.world.violation import Violation, add_hints, hints_of
from quorker_transport.client.client import Client
from quorker_transport.member.node import Node
from quorker_transport.systems import refuse_windows

HOST_NAME: Final = re.compile(rf"(?!([ncd]\d+|localhost|{RUN}|{LOG}|{NEMESIS})$)[a-z][a-z0-9._-]*")
DATA_DIR: Final = "/data"
STARTUP_NS: Final = 100 * MS  # for servers to begin to listen
# Servers that use a database or Redis before they listen get up to this long. At the first start, a
# worker that polls looks the same, and must not do all its work before the first fault.
FIRST_START_NS = 500 * MS
RESTART_NS = 10 * SECOND
SETUP_LINES: Final = 8  # of the story of a setup that fails


class Programs(CodeOnStack):
    """Describes ordinary programs for a `Simulation`. They may use asyncio, trio or threads, as
    Django, Flask and FastAPI do.

    Whether an error fails the run depends on where it ends:

    * If it ends a host's program, the run fails, except after a disk fault that you have asked for,
      or if its database or Redis is down.
    * If it ends a client's function, a callback or a thread, the run fails if its class is built
      in, such as `KeyError` or `ValueError`, and it is no I/O error.
    * If it leaves your handler and is logged by the server, or stays in a task or a future of
      `run_in_executor` that nobody awaits, the run fails for an `AssertionError`, `AttributeError`,
      `NameError`, `TypeError`, `LookupError`, `ArithmeticError`, `NotImplementedError` or
      `RecursionError`.
    * If it ends an attempt of a job, even one that is retried, or stays in a thread pool's future
      that nobody reads, the run fails for an `AssertionError`, `AttributeError` or `NameError`.
    * If your own code catches and logs it, the run fails for an `AttributeError` or `NameError`.

    Without faults, a program must work. Before the first fault, any other error that escapes or is
    logged, a status 5xx, or a call that runs out of time after a second or more fails the run at
    its end, unless it is in `expected_errors`. A wrong clock or a network that is slower than 1 ms
    counts as a fault. These are excused: an `AssertionError` that your code catches, what happens
    while a host is starting or a connection finds its port still closed, and a status 503 in
    `setup`. After a fault, these errors are excused, and counted in the summary.

    A server must answer again. If a client's last call of a function is unknown, the client repeats
    calls that once succeeded, after the checks. The run fails if they get no answer for two
    minutes, or for a longer `wait_seconds`. These calls are not in the history, and their effects
    are not judged. Likewise, the run fails if a method and path that a call has requested with
    HTTP/1 keep getting a status 5xx that is not in `expected_errors`.

    With a `Postgres` or a `Redis`, a host restarts if a driver's connection error ends its program
    after a fault, and the error is counted. The same holds for `sys.exit(1)` in the handler of such
    an error, while that server is crashed, or in a start that a fault has disturbed. If the program
    ends again within 10 seconds, the restarts wait for 1, 2, 4 and up to 60 seconds, but not beyond
    the end of all faults. A deadlock or a violated constraint that ends a program fails the run.
    For a server that needs its database before it listens, `check` waits up to ten seconds.

    In `setup`, a client's connection waits until its server listens, at most until ten seconds
    after the start, and is refused then. A sync socket is refused before its own timeout, but async
    code gets its timeout error. Connections between hosts do not wait. A scenario file
    needs `waits_for_servers = true` for all this.

    Args:
        hosts: The name of each host, and what it runs at each start: a command such as "main.py
            --port 80", "uvicorn main:app" or "main:serve", or a list of commands. Each start gets
            its own copies of your modules, so a crash forgets their variables. After a command that
            ends with ` &`, the next one starts in another process on the same disk. A host can also
            be a `Postgres` or a `Redis`. Programs and clients reach a host by its name. The
            processes of a host share its disk, ports and clocks. Each has its own modules,
            environment variables and signal handlers. A crash, a pause or SIGTERM strikes all of
            them. If one process exits normally, the others keep running. If it ends with an
            expected error or after a disk fault, the others get SIGTERM, and the host restarts.
        runs_in: The library of these functions, and of those that clients call. It is also the
            default of async tasks, except in the command `quorker worker`, which uses asyncio.
        data_dir: A directory that exists on each host, and is empty at the start of a run.
        copy_on_write: Real folders or files in which programs may write. A host changes a copy on
            its simulated disk. SQLite databases and new temporary files need no entry.
        app: An App that is connected in all hosts and clients. The run then has three members too,
            and each client has a worker, unless the App has no task, hook or outbox.
            `app.lifespan`, `app.connect` and `app.node` give that
            connection, whatever their arguments. Workers run their hooks and outbox relays. An
            error in `on_worker_start` fails the run, unless it is expected. On SIGTERM, a worker on
            a host finishes its jobs and calls its stop hooks, unless its process ends first. An
            outbox that keeps its rows after the faults fails the run, so keep its `poll` at a few
            seconds or less.
        workers_on: The hosts that have a worker instead of the clients, so that jobs share the
            files and the SQLite databases of their program. The worker starts inside the last
            program of the host, when that program first waits.
        own_packages: Installed packages that count as your code, so each start imports them anew.
            Also name a library that keeps the state of your program in its variables, together with
            its plugins. Do not name a package with a C extension, because many cannot be imported
            twice.
        free_threaded: Whether your programs are deployed on a Python without the GIL. Threads then
            also switch at each line of your code, and before each assignment to an attribute, an
            item or a global variable. By default, they switch only where the GIL lets them.
        expected_errors: The classes of errors that the programs raise or log on purpose, and the
            HTTP statuses from 500 to 599 with which they answer on purpose. Such an error makes a
            call unknown. If it ends a program after a fault or during its start, the host restarts.
        expected_exits: The classes of errors that may end a program even without a fault, which
            restarts its host. They count as `expected_errors` too. A program that ends normally
            stays down, as Procrastinate's worker does when it loses its database. To restart it,
            call `sys.exit(1)` at its end, and add `SystemExit` to either list.
        strict_errors: Whether every other error or status 5xx fails the run, even after a fault.
            That includes the error of a job that is retried. A call that runs out of time or is
            cancelled stays unknown. Begin with `expected_errors=[OSError, EOFError]`, and add the
            harmless classes from the summary.
        spared: The hosts at which seeds aim no fault, such as a stand-in for a reliable store. Such
            a host never crashes, also in `Races`, and has a true clock, so no `power-cut` is drawn.
            Faults of other hosts and of the whole network can still delay or lose its messages, and
            `inject` can strike it by its name.
        keeps_variables: The hosts whose variables may survive a crash, such as a stand-in whose
            variables your checks read. Only these hosts and the spared ones may run a function
            without arguments instead of a command, or only the modules of installed packages. Such
            a function uses the modules of your test, so reset their variables for each run.
        commands: The answers of helper commands, by their first words, as in `{"alembic": 0, "git
            rev-parse": "1a2b3c", "ping": (1, "no answer")}`. An answer is an exit code, an output,
            or both, and the longest key that fits decides. The command does not run, takes no time
            and has no effect. This applies to `subprocess`, `os.system`, asyncio and
            `trio.run_process`. Any other command fails the run.
        decode: A function such as `msgpack.unpackb` that describes messages in stories. It gets the
            bytes of each send, except with TLS or a service, and must have no side effects. If it
            returns None, the story shows the start of a text, or the size of a binary message.
    """

    is_repeated = True
    steps = tuple(
        step for step in STEPS if step not in (Step.AFTER_WRITE, Step.BEFORE_STATEMENT, *CALL_STEPS)
    )

    def __init__(
        self,
        hosts: Mapping[str, Program],
        *,
        runs_in: Literal["asyncio", "trio"] = "asyncio",
        data_dir: str | Path = DATA_DIR,
        copy_on_write: Sequence[str | Path] = (),
        app: App | None = None,
        workers_on: Sequence[str] = (),
        own_packages: Sequence[str] = (),
        free_threaded: bool = False,
        expected_errors: ExpectedErrors = (),
        expected_exits: type[BaseException] | Sequence[type[BaseException]] = (),
        strict_errors: bool = False,
        spared: Sequence[str] = (),
        keeps_variables: Sequence[str] = (),
        commands: Commands | None = None,
        decode: Callable[[bytes], object] | None = None,
    ) -> None:
        refuse_windows("a simulation of Programs")
        _refuse_unusable(hosts)
        if runs_in not in ("asyncio", "trio"):
            raise InvalidInput(f'runs_in is {runs_in!r}: it must be "asyncio" or "trio"')
        if app is not None and not hasattr(app, "task_queues"):
            raise InvalidInput(f"app is {app!r}: it must be a quorker.App")
        for name, flag in (("free_threaded", free_threaded), ("strict_errors", strict_errors)):
            if type(flag) is not bool:
                raise InvalidInput(f"{name} is {flag!r}: it must be True or False")
        if decode is not None and not callable(decode):
            raise InvalidInput(f"decode is {decode!r:.80}: pass a function that takes the bytes of a message")
        self._has_strict_errors = strict_errors
        self._expected_exits = checked_classes(
            "expected_exits", expected_exits, "classes of errors, as in [MemoryError]"
        )
        mains = {name: program_of(name, each) for name, each in hosts.items()}
        _refuse_unusable_workers(mains, app, workers_on)
        self._app = app
        self._hosts = [*hosts]
        self.sparing = Sparing(numbers_of(spared, self._hosts), self._hosts, has_members=app is not None)
        self._installation = Installation(
            mains,
            runs_in,
            str(Path(data_dir).absolute()),
            app is not None,
            (*expected_classes(expected_errors), *self._expected_exits),
            tuple(workers_on),
            own_packages=checked_packages(own_packages),
            is_free_threaded=free_threaded,
            copy_on_write=checked_paths(copy_on_write),
            commands=checked_answers({} if commands is None else commands),
            decode=decode,
            keeping_variables=hosts_keeping_variables(mains, keeps_variables, spared),
        )
        self._faults = FaultDrawing(self._hosts, is_beside_app=app is not None)
        self._has_database = any(each.has_transactions for each in self._installation.services.values())
        if self._has_database:
            self.steps = (*self.steps, Step.BEFORE_STATEMENT)
        self._steps_without_calls = self.steps
        self.steps = (*self.steps, Step.BEFORE_WRITE, Step.SWITCH_POINT)
        if app is not None:
            self.steps = (*self.steps, *CALL_STEPS)
        self.has_outages = app is None
        self.roles = () if app is None else [role for role in SimulatedCode.roles if role not in hosts]
        self.faults = self._faults.defaults if app is None else DRAWN_ON_STACK

    def declaring(self, expected_errors: tuple[ExpectedError, ...], allow_real: AllowedReal) -> Self:
        subject = super().declaring(expected_errors, allow_real)
        expected = (*self._installation.expected_errors, *expected_errors)
        earlier = self._installation.allow_real  # `Races` has declared it before its `Simulation`.
        allowed = AllowedReal(earlier.servers + allow_real.servers, earlier.paths + allow_real.paths)
        subject._installation = replace(self._installation, expected_errors=expected, allow_real=allowed)
        return subject

    def case(self, seed: int, members: int) -> UsersCase:
        case = app_case(seed, len(self._hosts) if self._app is None else members)
        jobs = JobsKnobs(clients=CLIENTS, colocated=0)
        if self._app is not None:
            subject = replace(
                case.subject,
                jobs=jobs,
                resets_clocks=True,
                waits_for_servers=True,
                counts_calls=True,
                loses_commits=True,
            )
            return case.with_subject(subject)
        hosts = SimulationOnStack(
            voters=len(self._hosts), jobs=jobs, resets_clocks=True, waits_for_servers=True, loses_commits=True
        )
        return Case(hosts, seed, case.chaos_ns, case.calm_ns, network=case.network, clocks=case.clocks)

    def blind_spots(self, kinds: Sequence[FaultKind] | None) -> list[str]:
        spots = ["cannot see: races within one SQL statement"] if self._has_database else []
        if kinds is not None and not kinds and self._installation.services:
            spots.append('faults=[] draws no long delays, in which a lock could expire: try faults=["hold"]')
        return spots

    def is_gentle(self, seed: int) -> bool:
        return mix_of(seed) is not Mix.HARSH

    def gentle_requests(self, seed: int, most: int) -> int:
        return max(most // 2, min(most, FIRST_REQUESTS)) if mix_of(seed) is Mix.NO_FAULT else most

    def gentle(self, case: UsersCase) -> UsersCase:
        case = with_gentle_faults(case, self._faults, self._steps_without_calls)
        return with_thread_pauses(case if self._app is None else with_gentle_call_faults(case), None)

    def undisturbed(self, case: UsersCase) -> UsersCase:
        return without_faults(case)

    def swept_kind(self, seed: int) -> FaultKind | None:
        return swept_kind(seed, has_database=self._has_database)

    def with_faults(self, case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
        if kinds is not None and not kinds:
            if not case.seed % FAST_EVERY:
                return without_faults(case)
            case = with_slow_and_fast_periods(case) if self._installation.services else case
        kinds = at_fixed_times(kinds)
        if Stream(case.seed, "has bursts").below(2):
            case = in_bursts(case)
        if self._app is not None:
            case = with_faults_around_clients(super().with_faults(case, kinds), kinds)
        else:
            case = case if kinds is None else replace(case, clocks=())
            for kind in kinds or ():
                self.require(Fault(0, kind, 0))
                if kind not in OF_ONE_HOST and len(self._hosts) < (needed := rule_of(kind).members):
                    raise InvalidInput(
                        f"faults: {kind} takes {needed} hosts, and there are {len(self._hosts)}"
                    )
        faults = self._faults.drawn(case, kinds)
        return with_followers(without_idle_faults(replace(case, plan=by_time((*case.plan, *faults)))))

    def _intensified(self, case: UsersCase, kinds: Sequence[FaultKind] | None, duration_ns: int) -> UsersCase:
        case = self._with_step_faults(case, kinds)
        return with_thread_pauses(case if self._app is None else with_call_faults(case, kinds), kinds)

    def _with_step_faults(self, case: UsersCase, kinds: Sequence[FaultKind] | None) -> UsersCase:
        """Add faults at steps. Even seeds get crashes. Of the others, half have only held
        messages, and half have a quiet period, where no fault may wait."""
        turn = case.seed % QUIET_EVERY
        allowed = at_steps(kinds)
        if turn == 1 and kinds is None:
            case = with_holds(replace(case, plan=()), LONG_HOLD_NS)
            return with_late_commits(case) if self._has_database else case
        if turn in (0, 2):
            case = with_crashes(case, self._steps_without_calls) if FaultKind.CRASH in allowed else case
            case = with_cuts(case, allowed)
            case = with_lost_replies(case, allowed) if self._has_database else case
        return with_holds(case, LONG_HOLD_NS) if FaultKind.HOLD in (kinds or ()) else case

    def resolved(self, fault: Fault) -> Fault:
        fault = super().resolved(fault)
        if fault.waits and fault.target is Target.ALL:
            return fault
        if fault.waits and self._app is not None and not (fault.host or fault.kind in OF_CLIENTS):
            raise InvalidInput(
                f"members have no steps: name the host of this {fault.kind}, such as {self._hosts[0]!r}"
            )
        if self._app is None and not fault.host and fault.kind not in OF_CLIENTS:
            fault = replace(fault, host=self._hosts[fault.node - 1])
        if not (numbers := [self._hosts.index(name) + 1 for name in fault.others]):
            return fault
        if fault.kind in OF_SIDES:
            return replace(fault, amount=NODES.read(numbers), others=())
        return replace(fault, peer=numbers[0], others=())

    def require(self, fault: Fault) -> None:
        names = (fault.host, *fault.others) if fault.host else fault.others
        for name in names:
            if name not in self._hosts:
                raise InvalidInput(f"there is no host {name!r}; one of: {', '.join(self._hosts)}")
        if fault.others and self._app is not None:
            raise InvalidInput(f"beside an App, {fault.kind} strikes only members: give their numbers")
        if fault.host and fault.kind in OF_CLIENTS:
            raise InvalidInput(f"{fault.kind} strikes a client: give its number instead of {fault.host!r}")
        if (fault.host or self._app is None) and fault.kind not in self._faults.possible:
            raise InvalidInput(
                f"{fault.kind} cannot strike a program; one of: {', '.join(self._faults.possible)}"
            )

    def prepare(self, case: UsersCase) -> None:
        if self._app is None and len(case.nodes) != len(self._hosts):
            raise InvalidInput(
                f"voters: this case has {len(case.nodes)}; set it to {len(self._hosts)}, for the hosts"
            )
        refuse_earlier_patch()
        if self._installation.services:
            refuse_stored_methods()
        for name, service in self._installation.services.items():
            service.prepare(name, partial(self._run_setup, name), surroundings(self._installation))

    def run(
        self, case: UsersCase, trace: Trace, parts: Mapping[str, Part]
    ) -> tuple[RunReport, SimulatedCluster]:
        run = ProgramRun(
            case.of(SimulationOnStack), trace, self._installation, self._app, parts, self.resolved
        )
        run.stack.errors.is_strict = self._has_strict_errors
        run.stack.errors.expected_exits = self._expected_exits
        run.timeline.steps.spared = {self._hosts[number - 1] for number in self.sparing.spared}
        return run.timeline.concluded(run.report_with_services())

    def _run_setup(self, host: str, service: Service, main: Callable[[], object]) -> dict[str, str]:
        installation = setup_installation(self._installation, host, service, main)
        run = _SetupRun(
            setup_case(installation), Trace(story := Story()), installation, None, {}, self.resolved
        )
        if violation := run.report_with_services().violation:
            raise _failed_setup(host, violation, self.outline(story))
        evidence = run.timeline.cluster.evidence
        return evidence.suspicions | evidence.gaps


def _failed_setup(host: str, violation: Violation, outline: str) -> InvalidInput:
    """Return an error of one line, whose note has the end of the story and the traceback. The note
    is indented, so that no text of a program can pass for a line of quorker."""
    first, *rest = violation.detail.splitlines() or [""]
    cause = violation.__cause__ or (violation if violation.oracle == STAYING else None)
    lines = [*rest, "", *outline.splitlines()[-SETUP_LINES:], "", *(traceback_lines(cause) if cause else ())]
    lines += hints_of(violation)
    error = InvalidInput(f"the setup of {host} fails: {harmless(first)}")
    error.add_note("\n".join(f"  {harmless(line.expandtabs())}".rstrip() for line in lines).rstrip())
    return error


def _refuse_unusable(hosts: Mapping[str, object]) -> None:
    if not hasattr(hosts, "items") or not 1 <= len(hosts) <= NODES_MAX:
        raise InvalidInput(
            f'hosts is {hosts!r}: pass 1 to {NODES_MAX} names with programs, as in {{"web": "main.py"}}'
        )
    for name in hosts:
        if type(name) is not str or not HOST_NAME.fullmatch(name):
            rule = "use lower-case letters, digits, dots and hyphens"
            raise InvalidInput(
                f"a host cannot be named {name!r}: {rule}, but not n1, c1, d1, localhost, run, log or nemesis"
            )


def _refuse_unusable_workers(mains: Mapping[str, Main], app: App | None, workers_on: Sequence[str]) -> None:
    if type(workers_on) not in (list, tuple) or not all(name in [*mains] for name in workers_on):
        raise InvalidInput(f"workers_on is {workers_on!r}: pass a list of hosts, such as {[*mains][:1]}")
    for name in (name for name in workers_on if isinstance(mains[name], Service)):
        raise InvalidInput(f"workers_on has {name!r}, which runs no Python: name a host with a program")
    if workers_on and app is None:
        raise InvalidInput(f"workers_on is {workers_on!r}, but there is no App: pass app=... too")


class ProgramRun(TimelineRun):
    """Runs one case of programs. Without an App, the run has no members."""

    stack: ProgramStack  # pyright: ignore[reportIncompatibleVariableOverride]
    frees_garbage = False  # before its end

    def __init__(
        self,
        case: Case[SimulationOnStack],
        trace: Trace,
        installation: Installation,
        app: App | None,
        parts: Mapping[str, Part],
        resolve: Resolve,
    ) -> None:
        super().__init__(case, trace, parts, resolve, partial(ProgramStack, installation, self.serve))
        if trace.story is not None:
            trace.story.is_of_programs = bool(installation.mains)
        self._app = app
        self.stack.steps = self.timeline.steps
        self.timeline.on_waiting = LONG_PAUSES.on_waiting
        self.timeline.steps.counts_calls = self.case.subject.counts_calls
        self._storage_story = StorageStory(self.stack)
        self._connections = AppConnections(app, self.stack, self.timeline.cluster.evidence.proofs)
        self._callers: dict[int, Caller] = {}
        self._servers = StartingServers(self.timeline.cluster)
        self.timeline.cluster.on_query = self._query
        self.timeline.cluster.on_stuck = partial(tell_waits, self.stack)
        self.timeline.cluster.evidence.is_disturbed = not is_plain(case)
        self.stack.errors.evidence = self.timeline.cluster.evidence
        self.stack.errors.is_healthy = lambda: self.timeline.cluster.faults_end_ns is None
        self.stack.errors.is_outage = lambda process, error: self.stack.is_outage(
            process, error, self.timeline.cluster.faults_end_ns
        )

    def report_with_services(self) -> RunReport:
        with ExitStack() as undo:
            for name, service in self.stack.installation.services.items():
                self.stack.engines[ProcessId(name)] = service.open(undo)
            report = self.report()
        self._refuse_jobs_without_workers()
        return report

    def _refuse_jobs_without_workers(self) -> None:
        """Only a run shows whether an App has no task on purpose, or lacks an import."""
        if self._app is None or not self._connections.lacks_tasks:
            return
        store = self.stack.log.store
        for job in (each for each in store.jobs.values() if not is_of_api(store, each)):
            installation = self.stack.installation
            hosts = [name for name in installation.mains if name not in installation.services]
            raise InvalidInput(
                f"a job of {job.spec.task!r} is enqueued, but the workers of the clients would know no task "
                f"of {self._app.name!r}: import the modules with its tasks, or pass workers_on={hosts[:1]} "
                "to run the jobs on that host"
            )

    def on_entry(self, entry: Entry, outcome: ApplyResult) -> None:
        self._storage_story.on_entry(entry, outcome)

    def _query(self, host: str, sql: str, parameters: Sequence[object]) -> list[tuple[Any, ...]]:
        if host not in (engines := self.stack.engines):
            raise InvalidInput(f"the host of a query is {host!r:.80}: name one that is a Postgres")
        return engines[ProcessId(host)].query(sql, parameters)

    @contextmanager
    def _simulating(self) -> Generator[None]:
        asyncio_loop.prepare()
        warnings = self.timeline.cluster.evidence.suspicions
        of_commands = answering(self.stack.installation.commands)
        of_storage: Mapping[str, Callable[..., Any]] = {}
        if self._app is not None:
            of_storage = watching_storage(self.stack, self._storage_story)
        with (
            owning(self.stack.installation.own_packages),
            LONG_PAUSES.during_run(is_free_threaded=self.stack.installation.is_free_threaded),
            simulated_drivers(),
            simulated_library(
                self.world.case.seed, {**self._connections.replacements(), **of_storage, **of_commands}
            ),
            self._connections.simulating(),
            guarding_real_machine(
                self.stack.memories, self._drop_objects, warnings, frees_garbage=self.frees_garbage
            ),
        ):
            yield

    def _drop_objects(self) -> None:
        self.stack.drop_objects()
        if self.world.violation is not None:
            add_hints(self.world.violation, self.stack.shared_packages())
        drop_variables(*(call.error for call in self.timeline.cluster.history))
        violation = self.world.violation
        if violation and (violation.blames in self.stack.processes or violation.oracle == STAYING):
            drop_variables(violation)

    def strike(self, fault: Fault) -> Strike:
        return HostStrike(self.stack, fault) if fault.host or self._app is None else super().strike(fault)

    async def serve(self, number: int, process: Process, cluster: Client | Node | None = None) -> None:
        """Run the client with this number, or the program of a host if it is 0."""
        assert isinstance(process, ProgramProcess)
        if isinstance(program := self.stack.program_of(process), NamedProgram):
            proofs = self.timeline.cluster.evidence.proofs
            if process.name not in self.stack.installation.keeping_variables:
                expect_own_module(program, process, proofs)
            for command in (each for each in program.commands if {"&", "&&"} & {*each.arguments}):
                proofs.expect(
                    f"{process.name} passes & as an argument in `{command}`: "
                    f'give a list of commands, as in ["web.py &", "worker.py"]'
                )
        async with self._connections.connected(process, cluster):
            if number:
                process.up.set()
                process.wait_for_server = partial(self._servers.wait, process)
                self._callers[number] = Caller(self.stack, process, self.timeline.cluster)
                self.processes[number] = self._callers[number]
                await self._connections.until_client_ends(process)
            else:
                await self.stack.run_main(process)
                process.kill(ENDS)

    # ------------------------------------------------------------------ phases

    async def _phases(self) -> None:
        allow_real_changes()
        trio.socket.set_custom_socket_factory(TrioSockets())
        trio.lowlevel.add_instrument(self.stack.memories)
        trio.lowlevel.add_instrument(TURNS)
        if self.world.case.clocks:
            tell_wrong_clocks(self.stack)
        if self._app is not None:
            return await super()._phases()
        self.stack.start_all()
        return await self._follow_timeline()

    async def _follow_timeline(self) -> None:
        await super()._follow_timeline()
        await judge_ending(self.stack, self.timeline.cluster, self._callers)

    async def _settle(self) -> None:
        self.stack.hurry_restarts()
        if self.case.subject.resets_clocks:
            reset_clocks(self.stack, self.timeline.injected)
        if self._app is None:
            self.world.tell(RUN, EventKind.PHASE, "all faults end")
        else:
            await super()._settle()

    def unready(self) -> str:
        self.stack.errors.incidents.ready_ns = self.kernel.now
        if self.kernel.now < STARTUP_NS or self._is_starting(FIRST_START_NS):
            return "the programs are starting"
        return "" if self._app is None else super().unready()

    def begin_chaos(self) -> None:
        self._servers.end_setup()
        self.stack.errors.incidents.setup_end_ns = self.kernel.now
        super().begin_chaos()

    def _is_starting(self, until_ns: int) -> bool:
        return self.kernel.now < until_ns and self.stack.is_starting(STARTUP_NS)

    def owed(self) -> str:
        return self.stack.restarting() or super().owed()

    def coming_jobs(self) -> str:
        return self._connections.outboxes.unsent(self.world.now_ns())

    def recover(self) -> ProcessGenerator:
        yield from super().recover()
        yield from self.timeline.wait_for(self.owed, "all faults end")
        until_ns = self.kernel.now + RESTART_NS
        yield self.kernel.timeout(STARTUP_NS)
        while self._is_starting(until_ns):
            yield self.kernel.timeout(STARTUP_NS)

    def _end_processes(self) -> None:
        if self._app is None:
            self.stack.kill(*self.stack.processes)
        else:
            super()._end_processes()
        self.stack.unwind()


class _SetupRun(ProgramRun):
    """Lasts until the program of its last host has ended."""

    frees_garbage = True

    async def _phases(self) -> None:
        for computer in self.stack.computers.values():
            computer.clock.jump_wall(-SETUP_LEAD_MS)
        await super()._phases()

    def unready(self) -> str:
        has_ended = self.stack.processes[self.stack.hosts[-1]].is_dead
        return "" if has_ended else f"it does not end within {SETUP_LEAD_MS // 1_000} simulated seconds"
