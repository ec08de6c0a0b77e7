"""Makes backups and restores them, with the commands of an operator, and reads these copies."""

import io
import json
import random
import secrets
import shutil
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any, Final

import trio

from quorker.cli import main
from quorker_core.errors import EXIT_OK
from quorker_jepsen_like.power_cuts.events import BACKUP, RESTORED, CopiesRead, CopyBegan, CopyMade, report
from quorker_jepsen_like.power_cuts.guest.members import CLUSTER, address_of, mount_point
from quorker_transport.syncs import sync_directory

BACKUP_FILE: Final = mount_point(0) / "jobs.backup"
RESTORED_DIRECTORY: Final = mount_point(0) / "restored"
BACKUP_OF_RESTORED: Final = Path("/tmp/restored.backup")
PAUSE_SECONDS_MAX: Final = 1.0
RESTORE_SHARE: Final = 0.3  # of the backups
COUNTED_STATES: Final = ("enqueued", "processing", "scheduled", "succeeded")


async def copy_forever() -> None:
    while True:
        is_saved = await trio.to_thread.run_sync(_back_up)
        if is_saved and random.random() < RESTORE_SHARE:
            await trio.to_thread.run_sync(_restore)
        await trio.sleep(random.uniform(0, PAUSE_SECONDS_MAX))


def report_copies() -> None:
    shown = {BACKUP: _show(BACKUP_FILE), RESTORED: _show_restored()}
    readable = {name: each for name, each in shown.items() if each is not None}
    report(
        CopiesRead(
            {name: each["index"] for name, each in readable.items()},
            {name: sum(each["jobs"][state] for state in COUNTED_STATES) for name, each in readable.items()},
        )
    )


def _back_up() -> bool:
    report(CopyBegan(BACKUP))
    output = _quorker(
        "backup", BACKUP_FILE, f"--address={address_of(1)}", f"--cluster={CLUSTER}", "--output=json"
    )
    if output is not None:
        report(CopyMade(BACKUP, json.loads(output)["index"]))
    return output is not None


def _restore() -> None:
    report(CopyBegan(RESTORED))
    if RESTORED_DIRECTORY.exists():
        _remove(RESTORED_DIRECTORY)
    if _quorker("restore", BACKUP_FILE, RESTORED_DIRECTORY) is not None:
        report(CopyMade(RESTORED))


def _remove(directory: Path) -> None:
    """Rename the directory first, or a cut could leave a part of it, which would look damaged."""
    renamed = directory.rename(directory.with_name(secrets.token_hex()))
    sync_directory(str(directory.parent))
    shutil.rmtree(renamed)


def _show_restored() -> dict[str, Any] | None:
    if not RESTORED_DIRECTORY.exists():
        return None
    BACKUP_OF_RESTORED.unlink(missing_ok=True)
    _quorker("backup", BACKUP_OF_RESTORED, f"--data={RESTORED_DIRECTORY}", f"--cluster={CLUSTER}")
    return _show(BACKUP_OF_RESTORED)


def _show(file: Path) -> dict[str, Any] | None:
    output = _quorker("backup", "show", file, "--output=json") if file.exists() else None
    return None if output is None else json.loads(output)


def _quorker(*words: str | Path) -> str | None:
    """Run a command in this process, which saves the imports. Return its output if it succeeds."""
    with redirect_stdout(io.StringIO()) as output:
        code = main([str(word) for word in words])
    return output.getvalue() if code == EXIT_OK else None
