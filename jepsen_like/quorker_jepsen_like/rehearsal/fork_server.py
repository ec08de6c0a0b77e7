"""Runs one command line after the other, each in a fork of a process that has imported `quorker`.

The imports take most of the time of a short command. A request is a line of JSON on standard input,
and the answer is a line with the exit code.
"""

import gc
import json
import os
import re
import shlex
import signal
import sys
import traceback
from importlib import import_module
from typing import Final

from quorker.cli import main
from quorker.cli.program import PARTS

NEEDS_A_SHELL: Final = re.compile(r"[|<>&;$]|^(?!quorker )")
EXIT_CRASHED: Final = 70


def serve() -> None:
    for module, _ in PARTS.values():
        import_module(module)
    gc.freeze()
    print("ready", flush=True)
    for request in sys.stdin:
        if not (child := os.fork()):
            _run_and_exit(**json.loads(request))
        print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)


def _run_and_exit(line: str, environment: dict[str, str], out: str, err: str, seconds: int) -> None:
    code = EXIT_CRASHED
    try:
        signal.alarm(seconds)
        os.environ.update(environment)
        keyboard, terminal = os.openpty()
        os.write(keyboard, b"y\n")  # The operator confirms if the command asks.
        os.dup2(terminal, 0)
        for number, path in ((1, out), (2, err)):
            os.dup2(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), number)
        if NEEDS_A_SHELL.search(line):
            os.execvp("bash", ["bash", "-e", "-o", "pipefail", "-c", line])
        code = main(shlex.split(line)[1:])
    except BaseException:  # noqa: BLE001  # a fork must never return to the loop of the server
        traceback.print_exc()
    finally:
        sys.stdout.flush()
        os._exit(code)


if __name__ == "__main__":
    serve()
