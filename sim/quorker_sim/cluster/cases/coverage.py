"""Lists rare situations that hide bugs. A campaign that never reached them proves little.

The simulator notes them with `World.note`. A scenario can require some in `sometimes`.
"""

from collections.abc import Iterable
from typing import Final

from quorker_sim.cases.fault_rules import DAMAGE_OF_LOGS, PAUSE_ENDED
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.lease_situations import OF_LEASES
from quorker_sim.cluster.cases.long_work import CUT_SHORT
from quorker_sim.cluster.cases.message_keys import NAMES

OF_BARE_MEMBERS: Final = ("ForwardProposal", "ForwardRead", "ReadResponse")
OF_DAMAGE: Final = ("RejoinRequest", "RejoinResponse")
LATE_WORK: Final = "a healthy worker got new work long after a fault"
OF_WAITS: Final = {LATE_WORK: "guarantee A4 is exercised"}
OF_DISKS: Final = {
    "large snapshot received": "a snapshot is larger than what a leader sends without a confirmation",
    "snapshot interrupted": "a fault strikes while a member receives a snapshot",
    "snapshot refused": "a member refuses its leader's snapshot, or gives it up",
    "found no room": "a write to the log waits for disk space",
    "disk nearly full": "a leader notices that its disk is nearly full",
    "fsync of a file failed": "a disk fails an fsync",
    "disk damaged": "durable bytes of a file change",
    "directory refused": "members refuse a peer whose directory is empty or old",
    "rejoins": "a member that has lost data gives up its vote",
    "diverged member stopped": "a member finds that its state differs from the majority's",
}


def _duplicates(names: Iterable[str]) -> dict[str, str]:
    return {f"duplicate of {name}": f"a {name} that the network delivers twice" for name in names}


ANYWHERE: Final = {
    "leader deposed with entries under way": "a leader is replaced with uncommitted entries",
    "leader stepped down without a quorum": "a leader that hears no majority steps down (CheckQuorum)",
    "vote split": "two candidates of one term, and no leader of it",
    "pre-vote rejected": "a member refuses a pre-vote",
    "older entry committed by a newer term": "a successor commits entries of a dead leader (figure 8)",
    "snapshot saved": "a member saves a snapshot and trims its log",
    "snapshot installed": "a member that is too far behind takes its leader's snapshot",
    "snapshot installed during a partition": "it does so while links are cut",
    "crashed while saving a snapshot": "a process dies while its snapshot is being written",
    "fsync failed": "a disk fails an fsync, and the process ends",
    "restarted within 5 ms": "a process restarts before any other notices",
    "leader gave way with a stalled disk": "a leader steps down because its disk stalls",
    **_duplicates(name for name in NAMES.values() if name not in OF_BARE_MEMBERS + OF_DAMAGE),
}
WITHOUT_JOBS: Final = {
    "truncated several": "a member drops more than one entry that was never committed",
    "truncated more than one append": "the dropped suffix is longer than what one append carries",
    **_duplicates(OF_BARE_MEMBERS),
}
WITH_JOBS: Final = {
    "job lost with its worker": "a session ends while it holds jobs",
    "snapshot failed": "a job store cannot save its snapshot, and keeps its log",
    "job quarantined": "a job lost so many workers that it may be the cause",
    "lease not renewed in time": "a running holder stops because its lease may be over",
    "lease expired while its holder was alive": "a session expires while its process runs, cut off",
    "renewal lost but applied": "a client repeats a renewal that the log already has",
    "overlap with a frozen holder": "a frozen process still believes to hold a job that another has",
    "limit of a key reached": "workers have as many jobs of a key as its limit allows",
    "started after waiting for its key": "a job starts that was made when its key was full",
    "rate of a key used up": "as many jobs of a key have started as its rate and burst allow",
    "job expired": "a job is deleted because it was not started in time",
    "stale report refused": "a report with an old token is refused",
    "answer lost with its line": "a member's answer never reaches the client",
    "retry applied once": "a command is in the log twice, and took effect once",
    "clock set back while jobs run": "a wall clock jumps back while leases are held",
    "client gives up on a member": "a client connects to another member",
    "grant learned too late": "a grant arrives when its lease may be over",
    "job granted to one who had given up": "a grant arrives after its client stopped taking jobs",
    "lock granted to one who had given up": "a lock is granted to a client that stops waiting for it",
    "strange command refused": "all members refuse a malformed command",
    "leader handed over before it stopped": "an operator stops the leader, and another member takes over at once",
    "callback of a batch granted": "a job starts that waited for a batch",
    "batch of jobs refused": "a batch is refused as a whole",
    "batch succeeded after it had failed": "a failed member is tried again, and the batch succeeds",
    "answer told its age": "a local answer states its age",
    "slot fired by the next leader": "leaders of different terms fire the slots of a recurring job",
    "missed slots made up for": "missed slots of a recurring job fire later",
    "step of a schedule that no longer fits": "a recurring job changes after the leader found it due",
}
IN_BURSTS: Final = {
    "three wait for one lock": "a lock has a holder and three waiters",
    "read through a member that is behind": "a member that lacks entries is asked for a linearizable read",
    "successor died during the transfer": "a member dies while the leader hands over to it",
    "full store refused a job": "a store holds as many jobs as it may",
    "ended job made room for a new one": "a full store evicts an ended job",
    "more than 256 queues": "more queues than a byte can count",
    "snapshot read in several chunks": "rows and the footer of a snapshot are split between chunks",
    "token reported by another kind of call": "a granted job is reported as a fetched one, or the reverse",
}
ALL_AT_ONCE: Final = {
    "limited member of a batch ran again after its worker died": "batches, limits and lost workers in one job",
    "slot of a schedule ran again after its worker died": "recurring jobs and lost workers in one job",
    "continuation ran again after its worker died": "continuations and lost workers in one job",
    "job with a unique key ran again after its worker died": "unique keys and lost workers in one job",
    "job under a rate was retried": "rates and retries in one job",
    "delayed member of a batch was retried": "batches, delays and retries in one job",
    "slot of a schedule started under a limit": "recurring jobs and limits in one job",
    "limited job started after a whole batch": "callbacks and limits in one job",
    "delayed job under a limit started by the next leader": "delays, limits and a new leader in one job",
}
AIMED_AT: Final = {
    "aimed at a job that has just ended": "a client changes or refers to a job right after its end",
    "aimed at a job whose time is nearly up": "it does so right before a due time, a timeout or an expiry",
    "aimed at a job that an uncommitted entry names": "it does so while another change is being replicated",
}
DRAWN: Final = {"job recalled from the history": "a command needs a job that a copy of the store has on disk"}
WITH_CHURN: Final = {
    "leader left the configuration": "a leader commits the change that removes itself",
    "crashed while joint": "a member dies between two configurations",
}
WITH_NEW_MEMBERS: Final = {"learner got its vote": "the leader promotes a member that has caught up"}
WITHOUT_CHURN: Final = {
    "stable leader kept": "a follower is cut off in a healthy cluster, and comes back",
    "leader succeeded in a steady cluster": "a deaf or dead leader is followed by another",
}
WITH_DAMAGE: Final = {
    "disk went back": "a member restarts on a disk that has lost what was synced",
    "has its say again": "it has caught up enough to vote again",
    **_duplicates(OF_DAMAGE),
}
ON_FILES: Final = {
    "crashed at the rename of a snapshot": "a process dies between the rename and the fsync of the directory",
    "torn tail cut": "a recovery drops a write that a power cut tore",
    "recovery interrupted": "a machine dies again while it recovers",
    "recovery refused": "a damaged disk is detected, and its member does not start",
}
WITH_UPGRADES: Final = {
    "level raised": "all members support the next level, and the leader raises it",
    "old log raised at once": "a leader raises the level of a log that has commands, without waiting for anybody",
    "level raised by a later leader": "the first leader of a new cluster is gone before it has raised the level",
    "delay ended by log time": "the wall clock was set back, and a delayed job did not wait for it",
    "lateness judged after clocks were wrong": "the fault clock-wrong-for-good has ended, and the clocks are right again",
    "older version refused by its disk": "a member cannot be taken back, because its disk needs the new level",
}
WITH_STEPS: Final = {
    "stale step record refused": "a worker writes a step record after its lease has ended",
    "wait ended before its job parked": "a wait ends between its record and the end of the run",
}
SITUATIONS: Final = (
    ANYWHERE | WITHOUT_JOBS | WITH_JOBS | WITH_STEPS | IN_BURSTS | ALL_AT_ONCE | AIMED_AT | DRAWN | WITH_CHURN
    | WITH_NEW_MEMBERS | WITHOUT_CHURN | WITH_DAMAGE | ON_FILES | WITH_UPGRADES | OF_LEASES | OF_DISKS | OF_WAITS
)  # fmt: skip
OTHER_TURNS: Final = (
    "began anew", "disk broke", "disk has space again",
    "full leader handed over",
    "killed by a job", "line broken", "older snapshot taken", "older version disconnected", "stalled leader handed over",
    "stopped leader handed over", "truncated", "wall clock set back",
    "session ended before its local deadline", "call failed without an answer", "read on a later connection",
    "enqueue reported an existing job", "slot of a schedule with dates", "no leader to strike", "write failed",
    "member added", "member removed", "leader's queue was full",
    "idle tenant was passed", "tenant got a further slot", "job waited in its line", "debounced call merged",
    "rule changed for a waiting job", "job parked", "signal received", "step undone",
    "job with step records ran again", "job with step records cancelled", "enqueue of a body replayed",
    "chain with a duplicate refused", "continuation with a duplicate refused",
    "shared child outlived its parent", "first caller of a shared job cancelled", "call waits for its parent",
    "succeeded job removed", "delete compared with its preview",
    "replay with changed code", "result read from the history", "cluster restored", "new leader committed", "stale read",
)  # fmt: skip
"""Runs also record these situations, but a campaign is not required to reach them."""
NOTED: Final = frozenset(
    [
        *(*SITUATIONS, *OTHER_TURNS, PAUSE_ENDED, CUT_SHORT),
        *(f"fault {kind}" for kind in FaultKind),
        *(f"damage {kind}" for kind in DAMAGE_OF_LOGS),
    ]
)
"""Holds the name of every situation that a run can record with `World.note`."""
