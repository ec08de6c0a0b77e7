"""Repeats simulated runs, or the commands of their state machines, in other processes.

All simulated members share one process. Real members have different process ids and hash seeds, so
`hash()` and the order of a set differ between them.
"""

import json
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from pkgutil import resolve_name
from typing import Final

from quorker_core import packing
from quorker_core.packing import Decoded
from quorker_sim.cases.case import RunReport
from quorker_sim.harness.by_reference import report_of_simulation
from quorker_sim.oracles.machine_journal import Journal, host_all
from quorker_sim.oracles.state_machine_rules import Outcome, call_words, is_same_state
from quorker_sim.scenario_files.replay_tokens import case_of, token_of
from quorker_sim.search.interpreter import Interpreter, ask, has_fixed_hash_seed
from quorker_sim.stories.trace import Trace
from quorker_sim.world.violation import Violation

HASH_SEEDS: Final = ("1", "2")  # With two, at least one differs from the seed of this process.
# A child adds this to its arguments. A module that runs a simulation when it is imported would
# otherwise start children without end.
IS_CHILD: Final = "repeats-commands"
CHILD: Final = f"from {__name__} import answer_stdin; answer_stdin()"
ADVICE: Final = "do not use hash(), id(), the process id or the order of a set"


def packed_journal(seed: int, journal: Journal | None) -> bytes:
    """Return what another process needs to repeat the commands of a run. That is nothing if the run
    has no state machine, or if that process could not import the class."""
    if journal is None or not journal.saved or not all(names := [*map(_import_name, journal.deployed)]):
        return b""
    return packing.packb((seed, names, journal.first, journal.changes, journal.saved))


def repeat_elsewhere(journals: Sequence[bytes]) -> None:
    """Raise a `Violation` if another process gets other results or another state from the commands
    of these packed journals. Raises `ChildFailed` if that process cannot run them."""
    if not journals or IS_CHILD in sys.argv:
        return
    question = {"path": [*map(str, sys.path)], "runs": [each.hex() for each in journals]}
    for hash_seed in HASH_SEEDS:
        if difference := ask(Interpreter(hash_seed=hash_seed), question, CHILD):
            raise Violation("the machine is deterministic", f"{difference}: {ADVICE}")


def rerun_elsewhere(reports: Sequence[RunReport]) -> int | None:
    """Return the seed of the first of these runs that differs in a process with another hash seed.
    Nothing is checked if the user has fixed the hash seed. Raises `ChildFailed`."""
    if not reports or IS_CHILD in sys.argv or has_fixed_hash_seed():
        return None
    question = {"path": [*map(str, sys.path)], "cases": [token_of(each.case) for each in reports]}
    digests = ask(Interpreter(hash_seed=HASH_SEEDS[0]), question, CHILD)
    pairs = zip(reports, digests, strict=True)
    return next((report.case.seed for report, digest in pairs if report.digest != digest), None)


def _import_name(machine: type) -> str:
    """Return MODULE:NAME for the machine's class, or "" if another process cannot import it."""
    module = machine.__module__
    name = machine.__qualname__
    is_there = getattr(sys.modules.get(module), name, None) is machine
    return f"{module}:{name}" if is_there and module != "__main__" else ""


def answer_stdin() -> None:
    """Print the digests of the cases, or the first difference of the commands, as JSON. The child
    process calls this."""
    question = json.load(sys.stdin)
    sys.path[:] = question["path"]
    sys.argv.append(IS_CHILD)
    with redirect_stdout(sys.stderr):  # The user's code may print.
        if "cases" in question:
            found: object = [*map(_digest_of, question["cases"])]
        else:
            runs = (packing.unpackb(bytes.fromhex(each), use_list=False) for each in question["runs"])
            found = next(
                (f"in seed {seed}, {text}" for seed, *run in runs if (text := _difference(*run))), ""
            )
    json.dump(found, sys.stdout)


def _digest_of(token: str) -> str:
    case = case_of(token)[0]
    return report_of_simulation(case, Trace()).digest


def _difference(names: Sequence[str], first: tuple[bytes, int], changes: Decoded, saved: bytes) -> str:
    hosted = host_all([*map(resolve_name, names)], lambda _: None)
    hosted.load(*first)
    for wire, now_ms, expected, _ in changes:
        if (reply := hosted.perform(wire, now_ms)) != expected:
            here = Outcome(expected, b"").result
            there = Outcome(reply, b"").result
            return (
                f"{call_words(hosted.name, wire)} gave {here!r:.200}, but {there!r:.200} in another process"
            )
    is_same = is_same_state(saved, hosted.save())
    return "" if is_same else f"the same commands gave {hosted.name} another snapshot in another process"
