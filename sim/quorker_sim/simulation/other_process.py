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
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.harness.by_reference import report_of_simulation
from quorker_sim.harness.handles import Repeatable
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


def packed_journal(seed: int, journal: Repeatable | None) -> bytes:
    """Return what another process needs to repeat the commands of a run, or nothing."""
    packed = journal.packed() if journal is not None else ()
    return packing.packb((seed, *packed)) if packed else b""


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
            differences = ((seed, resolve_name(repeat)(*arguments)) for seed, repeat, *arguments in runs)
            found = next((f"in seed {seed}, {text}" for seed, text in differences if text), "")
    json.dump(found, sys.stdout)


def _digest_of(token: str) -> str:
    case = case_of(token)[0].of(UsersSimulation)
    return report_of_simulation(case, Trace()).digest
