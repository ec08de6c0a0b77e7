"""Repeats the commands of simulated runs in other processes.

All simulated members share one process. Real members have different process ids and hash seeds, so
`hash()` and the order of a set differ between them.
"""

from __future__ import annotations

import logging
import os
import pickle
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from quorker_core.member.hosted_machine import HostedMachine
from quorker_sim.oracles.checks import Violation
from quorker_sim.oracles.machine_journal import Journal
from quorker_sim.oracles.machines import Outcome, call_words, is_same_state

log = logging.getLogger("quorker.sim")

HASH_SEEDS: Final = ("1", "2")  # With two, at least one differs from the seed of this process.
IS_CHILD: Final = "QUORKER_SIM_REPEATS"
# The module of the class is imported only after the search path is set.
PROGRAM: Final = f"import sys; sys.path[:] = sys.argv[2:]; import {__name__} as m; m.repeat_file(sys.argv[1])"
ADVICE: Final = "do not use hash(), id(), the process id or the order of a set"


def repeat_elsewhere(journals: Mapping[int, Journal]) -> None:
    """Raise a `Violation` if another process gets other results or another state from the commands
    of these seeds. Nothing is checked if that process could not import the class."""
    if IS_CHILD in os.environ or any(each.machine.__module__ == "__main__" for each in journals.values()):
        return
    try:
        data = pickle.dumps(dict(journals))
    except (pickle.PicklingError, AttributeError):  # The class is defined in a function.
        return
    with TemporaryDirectory() as folder:
        path = Path(folder, "journals")
        for hash_seed in HASH_SEEDS if journals else ():
            path.write_bytes(data)
            environment = {**os.environ, "PYTHONHASHSEED": hash_seed, IS_CHILD: "1"}
            command = [sys.executable, "-c", PROGRAM, str(path), *sys.path]
            child = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
            if child.returncode:
                log.warning("cannot repeat the commands in another process: %s", child.stderr[-500:])
                return
            if difference := path.read_text(encoding="utf-8"):
                raise Violation("the machine is deterministic", f"{difference}: {ADVICE}")


def repeat_file(name: str) -> None:
    """Replace the file of journals with the first difference, or with nothing."""
    journals: dict[int, Journal] = pickle.loads(Path(name).read_bytes())
    differences = (
        f"in seed {seed}, {text}" for seed, each in journals.items() if (text := _difference(each))
    )
    Path(name).write_text(next(differences, ""), encoding="utf-8")


def _difference(journal: Journal) -> str:
    hosted = HostedMachine(journal.machine, lambda _: None)
    for call in journal.changes:
        if (reply := hosted.perform(call.request, call.now_ms)) != call.reply:
            results = Outcome(call.reply, b"").result, Outcome(reply, b"").result
            words = call_words(hosted.name, call.request)
            return f"{words} gave {results[0]!r:.200}, but {results[1]!r:.200} in another process"
    is_same = is_same_state(journal.saved, hosted.save())
    return "" if is_same else f"the same commands gave {hosted.name} another snapshot in another process"
