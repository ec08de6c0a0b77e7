"""A member of this build that may die while it raises an old level.

It takes the arguments of `run_member`.
The first leader that raises it is killed in between if there is one of these files in the directory
MOMENTS: `unsent`, when only its own disk has the raise; `acknowledged`, when another member has it
too, but this one has not heard of it.
"""

import os
import signal
from pathlib import Path

from quorker.members.local_members import run_member
from quorker_core.member.replica import Replica
from quorker_core.raft.messages import LEVEL, AppendEntries, AppendResponse
from quorker_transport.directory.disk import Disk
from quorker_transport.network.peers import PeerLinks

UNSENT, ACKNOWLEDGED = (Path(os.environ["MOMENTS"], name) for name in ("unsent", "acknowledged"))
send, write, receive = PeerLinks.send, Disk.write, Replica.receive


def die_at(moment, entries):
    if has_raise(entries) and moment.exists():
        moment.unlink()
        os.kill(os.getpid(), signal.SIGKILL)


def has_raise(entries):
    return any(entry.kind is LEVEL for entry in entries)


def send_others(links, to, message):
    if not (isinstance(message, AppendEntries) and has_raise(message.entries) and UNSENT.exists()):
        send(links, to, message)


def write_and_die(disk, batch):
    write(disk, batch)
    die_at(UNSENT, [entry for persist in batch for entry in persist.entries])


def die_or_receive(replica, message):
    if isinstance(message, AppendResponse) and not message.rejected:
        raft = replica.raft
        die_at(ACKNOWLEDGED, raft.log.entries(raft.commit_index + 1, message.index + 1))
    receive(replica, message)


PeerLinks.send, Disk.write, Replica.receive = send_others, write_and_die, die_or_receive
raise SystemExit(run_member())
