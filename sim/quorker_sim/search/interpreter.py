"""Asks another Python interpreter, with a hash seed of its own, to run code of the simulator."""

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path
from typing import Final

from quorker_core.packing import Decoded

NEEDED: Final = ("quorker_core", "quorker_sim", "quorker_transport", "quorker", "trio", "simpy", "msgpack")


@dataclass(frozen=True, slots=True)
class Interpreter:
    """Describes an interpreter and a hash seed with which cases run. `setup` is a statement to run
    first, which tests use to make the runs differ on purpose."""

    python: str = sys.executable
    hash_seed: str = "0"
    setup: str = ""

    @property
    def name(self) -> str:
        return f"{self.python} with PYTHONHASHSEED={self.hash_seed}"


class ChildFailed(RuntimeError):
    """Raised if another interpreter could not run the cases."""


def has_fixed_hash_seed() -> bool:
    return os.environ.get("PYTHONHASHSEED", "").isdigit()


def environment(hash_seed: str) -> dict[str, str]:
    """Return environment variables with which another interpreter can import the core, the
    simulator, simpy and the pure Python part of msgpack."""
    roots = dict.fromkeys(str(Path(import_module(name).__file__ or "").parents[1]) for name in NEEDED)
    return {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(roots)}


def ask(place: Interpreter, question: Mapping[str, object], answer: str) -> Decoded:
    """Send `question` to a child process as JSON, and return the decoded reply. The child runs the
    Python code in `answer`."""
    child = subprocess.run(
        [place.python, "-c", f"{place.setup}\n{answer}"],
        input=json.dumps(question),
        env=environment(place.hash_seed),
        capture_output=True,
        text=True,
        check=False,
    )
    if child.returncode:
        raise ChildFailed(f"{place.name} failed with code {child.returncode}:\n{child.stderr}")
    return json.loads(child.stdout)
