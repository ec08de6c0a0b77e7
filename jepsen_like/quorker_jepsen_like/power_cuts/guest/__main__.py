"""Starts the guest's program, and reports its exception. If the round removes a sync, that happens
before anything imports the edited module."""

import os
import subprocess
import traceback
from pathlib import Path

import quorker_jepsen_like
from quorker_core.errors import CorruptionError
from quorker_jepsen_like.power_cuts import events
from quorker_jepsen_like.power_cuts.plan import ROUNDS, RemovedSync
lazy from quorker_jepsen_like.power_cuts.guest.boot import follow_orders


def _remove_sync(sync: RemovedSync) -> None:
    """Lay an edited copy over the installed file, because the root file system is read-only."""
    installed = Path(quorker_jepsen_like.__file__).parents[1] / sync.file
    edited = Path("/tmp/edited.py")
    edited.write_text(sync.applied_to(installed.read_text()))
    subprocess.run(["busybox", "mount", "--bind", edited, installed], check=True)


def _run() -> None:
    plan = ROUNDS[os.environ[events.ROUND_VARIABLE]]
    if plan.removed_sync is not None:
        _remove_sync(plan.removed_sync)
    follow_orders(plan, int(os.environ[events.BOOT_VARIABLE]))


def main() -> None:
    try:
        _run()
    except* CorruptionError as errors:
        events.report(events.Crashed(str(_first(errors)), is_damage=True))
    except* Exception:  # noqa: BLE001
        events.report(events.Crashed(traceback.format_exc(), is_damage=False))
    input()  # The kernel would panic if its first process ended.


def _first(errors: ExceptionGroup[CorruptionError]) -> CorruptionError:
    error = errors.exceptions[0]
    return error if isinstance(error, CorruptionError) else _first(error)


if __name__ == "__main__":
    main()
