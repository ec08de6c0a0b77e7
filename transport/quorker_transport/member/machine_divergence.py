"""Saves the state of a user's machine that has diverged, and tells the operator what to do.

Code that is not deterministic would not rebuild this state from the log, so the state exists only
in memory. The member writes it as a backup before it stops.
"""

import shlex
from itertools import chain
from pathlib import Path

from quorker_core.member.backup import PIECE_BYTES, BackupEncoder, Origin, log_tail_chunks
from quorker_core.member.divergence import Diverged
from quorker_core.member.replica import Replica
from quorker_core.member.state_machine import USUAL_CAUSES, MachineError
from quorker_transport.clock import wall_ms
from quorker_transport.member.backup import new_file
from quorker_transport.member.config import NodeConfig


def save_and_explain(verdict: Diverged, replica: Replica, config: NodeConfig) -> str:
    """Save the machine's state if no majority has another one, and return the error message."""
    problem = f"{verdict}. The results of your state machine differ between members. {USUAL_CAUSES}"
    if verdict.theirs:
        return (
            f"{problem}. The majority continues. Fix the cause, and replace this member's data as "
            '"Members that differ" in docs/simulate/state-machines.md describes'
        )
    path = config.data_dir / f"diverged-{verdict.index}.backup"
    try:
        if not path.exists():  # After a restart, the state is no longer the one that clients have seen.
            _write_backup(path, replica, config.cluster)
    except (OSError, MachineError) as error:
        problem = f"{problem}. Its state could not be saved ({error})"
        path = config.data_dir
    return (
        f"{problem}. Keep the directories of all members, and fix the code. To continue with this member's "
        f"state, run `quorker restore {shlex.quote(str(path))} NEW_DIRECTORY` here, with --id, --members and "
        "--others-join"
    )


def _write_backup(path: Path, replica: Replica, cluster: str) -> None:
    encoder = BackupEncoder(Origin(cluster, wall_ms()), has_log_tail=True)
    log = replica.raft.log
    tail = log_tail_chunks(log.entries(replica.store_index + 1, log.last_index + 1))
    with new_file(path) as write:
        write(encoder.header)
        # The empty chunk ends the store.
        for chunk in chain(replica.store.snapshot().chunks(PIECE_BYTES), [b""], tail):
            write(encoder.chunk(chunk))
        write(encoder.footer())
