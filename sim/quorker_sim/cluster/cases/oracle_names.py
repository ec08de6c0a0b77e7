"""Lists the names of all oracles, with what each promises, and what its violation would cost.

Programs and saved scenario files know some oracles by a name with the code of a guarantee in
brackets. People read the name without the code, and only as a label. Sentences use the promise, or
`broken_guarantees.py`.

`tests/oracles.toml` names the test that makes each oracle report a violation.
"""

from typing import Final

from quorker_sim.world.violation import plain_name

OF_RAFT: Final = {
    # Raft
    "election safety": "a term has at most one leader",
    "one vote": "a member votes for one candidate in a term, across restarts",
    "no say": "a member that may have lost data neither votes nor acknowledges entries",
    "leader is a voter": "a leader is a voter of its own configuration",
    "elected by majorities": "a leader has the votes of a majority of each voter set of its configuration",
    "one change at a time": "a configuration change is proposed only when the one before it is committed",
    "leader completeness": "a new leader has every committed entry",
    "log matching": "logs that have the same term at an index are equal up to that index",
    "state-machine safety": "no two members commit or apply different entries at one index",
    "only leaders commit": "nothing is committed before a leader committed it",
    "own-term commit": "a leader commits an entry of an older term only together with one of its own term",
    "commit on durable majority": "what is committed is on the disks of a majority of each voter set",
    "commit within log": "a commit index never passes the end of the log",
    "log has no gaps": "a leader has every entry that it commits",
    "monotonic term": "a member's term never goes back",
    "monotonic commit": "a member's commit index never goes back",
    "monotonic apply": "a snapshot is only installed ahead of what was applied",
    "apply in order": "entries are applied one after the other, without a gap",
    "apply only committed": "nothing is applied before it is committed",
    "apply only durable": "a member applies only entries that are on its own disk",
    "linearizable read": "a read sees everything committed before it was asked for",
    "honest refusal": "an entry that a member has refused to append is never committed",
    "replicas are equal": "all members and snapshots have the same state at the same index",
    # disk and driver
    "durable before sent": "a member writes a term, a vote or an entry to its disk before it sends a message that relies on it",
    "persist lane": "each write of a member fits the log and the term that its disk already has",
    "snapshot bytes": "a member records a snapshot only after it has received the snapshot's data",
    "wire": "a message arrives exactly as it was sent, or not at all",
    "durability": "committed entries and given votes survive every crash and power cut",
    "acknowledged writes survive": "a recovery returns all acknowledged writes, perhaps with the interrupted one",
    "corruption is never served": "a member never uses damaged data",
    "intact disks are read": "a recovery refuses or reports only damaged disks",
    "redundant copies are used": "a damaged member uses its second copy of the data, or starts and gets the data from other members",
    "damage is left as it is": "unreadable files are not changed",
    "incarnations grow": "each start of a member has a higher incarnation number than the one before",
    "the mark survives": "a member that may have lost data marks that, and keeps the mark until it has rejoined",
    "undamaged disks lose nothing": "no member calls an undamaged disk outdated",
    "a failed fsync is final [D4]": "the storage neither retries nor ignores an fsync that has failed",
    "a full disk is not fatal [D5]": "the storage keeps working after a write that found no space",
    "writes are sealed in time": "a real member marks each write as durable within a second",
    "members look after their disks": "a real member finishes writes and snapshots, removes old files, and rejoins only a majority",
    "a full leader makes no jobs": "a real member notices how full its disk is, and makes no job while it is full",
    "disk lane": "the storage accepts every valid call",
}
OF_JOBS: Final = {
    # jobs, leases, locks, time
    "acknowledged is not lost": "every acknowledged job is in the store",
    "acknowledged is not lost [D1]": "the disks of a majority return everything committed",
    "no job from nowhere": "the store has only jobs that a client has requested",
    "one holder": "only one worker holds the lease of a job",
    "one holder [T2]": "a lock has one holder",
    "completed once": "the store accepts only one completion of a job",
    "fenced [T4]": "the store refuses the report of a worker whose lease has ended",
    "no job for who is gone [T5]": "a leader that knows that a member is gone grants it no job",
    "no overlap [T3]": "the holder of a job or lock stops at its local deadline, before the next holder starts",
    "one failure costs no lease": "healthy processes keep their leases if one of three members fails, or if connections are dropped",
    "renewals keep a fetch": "a healthy process that renews a fetch in the background does not lose it",
    "lost leases are reported": "the holder of a fetch or a lock is told when it has lost its lease",
    "calls leave nothing behind": "a call that has ended gives back its lock, its fetch, its job, its slot and its position among the waiters",
    "tokens grow [C6]": "tokens of jobs and of each lock only grow",
    "applied once [C2]": "a repeated command takes effect once, and gets the same answer each time",
    "witness [C1]": "the store gives the same answers and has the same state as its reference model",
    "answers have a place [C1]": "every answered command was applied, with the result that its caller got",
    "reports are true": "a real worker reports a success only for a task that has returned",
    "real time [C1]": "a command takes effect after everything answered before it was sent",
    "linearizable read [C4]": "a read sees everything that was answered before the read was sent",
    "reads never go back [C4]": "a session never reads an older state than it has seen",
    "as new as it says [C4]": "the answer to a read is no staler than the age that it reports",
    "answers in order": "each command of an entry has its answer",
    "honest refusal [C3]": "a refused job never appears",
    "replicas are equal [C5]": "outcomes, stores and snapshots are byte-equal on all members",
    "members agree on their state [C5]": "running members compare digests and find no difference",
    "one identity": "from level 7 on, all members have the same cluster identity, which never changes",
    "entries make sense": "members write no malformed entry",
    "time goes on [T1]": "log time never goes back",
    "log time is slow enough [T1]": "log time runs at most as fast as the fastest clock",
    "log time is fast enough [T5]": "log time runs at least as fast as the slowest clock under one leader",
    "leases end in time [T5]": "a leader ends expired sessions, locks and fetches soon",
    "not before it is due [T6]": "nothing scheduled runs early",
    "due jobs do not wait [T6]": "once all clocks are right, no due job waits longer than its lag allows",
    "a slot fires once": "slots of a recurring job fire at most once, in order",
    "only slots of its schedule": "a recurring job fires only slots of its latest schedule",
    "no slot before it is due": "a slot fires when the leader's wall clock has reached it",
    "missed slots as declared": "missed slots become one job, one each, or none, as declared",
    "not before its time [T2]": "a session expires only after it was silent for its time to live",
    "leases last [T2]": "a lease never ends before its time to live has passed since its last renewal",
    "a member and its address are one": "the address table contains exactly the members",
    "told ends are true": "no member or client calls a session ended before the log ended it",
    "one job per key": "a unique key stands for one job until it ends, or starts if requested",
    "started once": "a client starts a job at most once for each time that it gets the job",
    "batches are whole": "a batch of jobs is made with all its members and callbacks, or not at all",
    "callbacks come last": "a callback runs once, after the members ended as required",
    "callbacks come": "no callback waits after its members ended as required",
    "only ended jobs make room": "a full store evicts only ended jobs that nothing needs, before it refuses",
    "results stay": "a stored result leaves early only if results fill half of the store, oldest first, with a finding",
    "within its limit": "no more jobs of a key run at once than its concurrency limit allows",
    "within its rate": "no more jobs of a key start in any period than its rate and burst allow",
    "not too late": "no job starts for the first time after its latest start",
    "tenants take turns [F1]": "other tenants overtake a waiting tenant that runs nothing no more often than the weights allow",
    "no slot idles for fairness [F2]": "no slot is free while a tenant has a job that may start",
    "in the order of its key [F3]": "no ordered job starts while an earlier job with its key is ahead of it",
    "newest arguments run [F4]": "a debounced job starts with the arguments of its last enqueue",
    "rules hold at once [F5]": "no job starts against a rule that an earlier command has set",
    "recorded steps stay [W1]": "a recorded step never runs again, and every run sees its outcome",
    "commands of a body apply once [W2]": "no replay repeats an enqueue or a signal",
    "no wake-up is lost [W3]": "a parked job has no lease, and wakes exactly when one of its waits is over",
    "signals are received once [W4]": "each acknowledged signal is received in order, or is listed as unread",
    "cancelled jobs stop [W5]": "a cancelled job starts at most one more step in each branch, and does not succeed",
    "undone before the end [W6]": "a job fails or is cancelled only after each step that began was undone",
    "no step after a mismatch [W7]": "a run whose call differs from its step record starts no step",
    "tasks get what was sent": "a task gets the arguments, headers, queue and tenant of its call, and its parent's result",
    "jobs end as declared": "a job is retried, fails, is deleted or starts after its parent only as its options say",
    "workers keep their bounds": "a worker runs no more jobs than it has slots, and stops those that time out or are deleted",
    "readers get what was stored": "results, searches, counts and the storage API show what was stored, in memory or on disk",
    "the API does what is asked": "a call of the App sends what its arguments ask for, and returns what the store has replied",
    "finished jobs are kept [D6]": "a finished job is found until its retention ends, unless a gap is reported",
    "members change as asked": "an acknowledged change of the members is in the log",
    "raised when all support it": "a leader raises a level that it serves only if it is connected to all members, and all support it",
    "no command at an old level": "a leader raises an old level before it appends any command",
    "builds apply what they get": "no member gets a log, an entry or a snapshot of a level that it does not support",
    "queries match the records": "each query answers what a scan of the store's records finds",
    "store invariant": "the store's derived data matches its records",
    "bounded memory": "queues and logs stay within their limits, and nothing waits in a healthy cluster",
    "bounded work per entry": "dispatch and maintenance make a bounded number of operations in one entry",
    "bounded work between snapshots": "a snapshot begins when the log has grown enough, and not earlier without need",
    "every time to live ends": "without clients, every record with a time to live is deleted, and then maintenance stops",
    # for any feature
    "a loaded store continues identically": "a store that is loaded from a snapshot decides as the running one",
    "jobs on disk get the same answers": "moving finished jobs to the history changes no reply, notice or query",
    "acknowledged calls are accounted for": "each acknowledged call runs with its arguments, or ends for a reason",
    "calls keep their order [F3]": "no call of an ordered key starts while an earlier call is unfinished",
    "parents come first [F6]": "no job starts before the parent of a call for which it was returned has ended",
    "second callers keep their job [W6]": "a job that a second caller got can still run after its first caller is cancelled",
    "a success stays a success [D8]": "deleting a succeeded job changes the outcome of no other job or batch",
    "changes are as previewed [D8]": "a delete or cancel changes exactly the jobs and batches that its preview counts",
    "a delete starts no selected job [D8]": "a delete or cancel starts none of the jobs that it has selected",
    "a drained store holds nothing": "when all jobs have gone, every table is empty and every count is zero",
}
ORACLES: Final[dict[str, str]] = {
    **OF_RAFT,
    **OF_JOBS,
    # promptness
    "elections only when needed": "a member campaigns, votes, steps down and hands over exactly when it should",
    "replication keeps pace": "a leader sends and commits entries as soon as it can",
    "requests are served": "Raft carries out each proposal and membership change, or gives a true reason",
    "members answer at once": "a member never sleeps while it could pass on a command or answer a caller",
    "clients retry on time": "a session sends, repeats and gives up each command exactly when that is due",
    # the run as a whole
    "liveness": "after all faults, everything works again in time",
    "stable leader [A2]": "an isolated, deaf or mute follower that comes back replaces no leader",
    "stalled leader hands over [A1]": "a leader whose disk has stalled does not keep leading",
    "full leader hands over [D5]": "a leader whose disk alone is full leaves the lead to a member with room",
    "stopped leader hands over [A1]": "a stopped leader is replaced before its election timeout",
    "succession [A1]": "a dead or deaf leader is replaced in time",
    "nobody is left waiting [A4]": "a healthy worker soon gets the jobs, cancellations, locks and fetches that are there for it",
    "a narrow link only delays [A4]": "jobs and entries cross a narrow link in a time that follows from their size",
    "only what the file says": "each start, stop, cut and clock change of a deployment belongs to a line of its file, or is the product's own doing",
    "event budget": "a run ends within its limit of events",
    "fatal": "no member finds itself in an impossible state",
    "invariant": "the core's own invariants hold after every step",
    "exception": "quorker's code raises no unexpected exception",
}
_BY_LOSS: Final = {
    "Two leaders could accept different writes, and the acknowledged writes of one would be lost.": (
        "election safety", "one vote", "no say", "leader is a voter", "elected by majorities",
        "one change at a time", "the mark survives", "incarnations grow", "monotonic term",
    ),
    "A write that was acknowledged, such as an enqueued job, could be lost.": (
        "leader completeness", "only leaders commit", "own-term commit", "commit on durable majority",
        "commit within log", "log has no gaps", "monotonic commit", "apply only committed",
        "apply only durable", "durable before sent", "persist lane", "snapshot bytes", "durability",
        "acknowledged writes survive", "acknowledged is not lost", "acknowledged calls are accounted for",
        "only ended jobs make room", "batches are whole", "reports are true",
        "a failed fsync is final", "results stay", "second callers keep their job",
    ),
    "Members could hold different data, so the same question would get different answers.": (
        "log matching", "state-machine safety", "monotonic apply", "apply in order", "replicas are equal",
        "members agree on their state", "one identity", "wire", "corruption is never served",
        "entries make sense", "a loaded store continues identically", "store invariant", "invariant",
    ),
    "A read could miss a write that was already acknowledged.": (
        "linearizable read", "real time", "reads never go back", "as new as it says",
    ),
    "A call that was reported as refused could take effect, and again when it is retried.": (
        "honest refusal",
    ),
    "A member could lose its copy of the data without need, or refuse to start.": (
        "intact disks are read", "redundant copies are used", "damage is left as it is",
        "undamaged disks lose nothing", "disk lane", "writes are sealed in time", "raised when all support it",
        "builds apply what they get",
    ),
    "A call could be refused, or be applied by the faulty rules of an old version.": (
        "no command at an old level",
    ),
    "A job could run that nobody asked for, or with wrong arguments.": (
        "no job from nowhere", "tasks get what was sent", "newest arguments run", "only slots of its schedule",
        "a delete starts no selected job",
    ),
    "Two workers could run one job, or hold one lock, at the same time.": (
        "one holder", "no overlap", "started once", "lost leases are reported",
    ),
    "A worker that has lost its lease could overwrite the work of the next worker.": (
        "fenced", "tokens grow", "completed once",
    ),
    "A call or a job could take effect twice, such as a second payment.": (
        "applied once", "one job per key", "a slot fires once", "recorded steps stay",
        "commands of a body apply once",
    ),
    "A caller could get a wrong answer, or a job could be handled against the documented rules.": (
        "witness", "answers in order", "readers get what was stored", "queries match the records",
        "jobs on disk get the same answers", "jobs end as declared", "rules hold at once",
        "missed slots as declared", "finished jobs are kept", "no step after a mismatch", "answers have a place",
        "the API does what is asked", "changes are as previewed", "a success stays a success",
    ),
    "A healthy worker could lose its jobs and locks too early, so that its work is repeated.": (
        "time goes on", "log time is slow enough", "not before its time", "leases last", "told ends are true",
        "one failure costs no lease",
        "renewals keep a fetch",
    ),
    "A job could start too early, too late or out of its order.": (
        "not before it is due", "no slot before it is due", "callbacks come last", "not too late",
        "in the order of its key", "calls keep their order", "parents come first",
    ),
    "Jobs could wait longer than they should, or for ever.": (
        "no job for who is gone", "log time is fast enough", "leases end in time", "due jobs do not wait",
        "callbacks come", "tenants take turns", "no slot idles for fairness", "no wake-up is lost",
        "calls leave nothing behind", "nobody is left waiting", "a narrow link only delays",
    ),
    "More jobs could run than a limit allows, and overload what the limit protects.": (
        "within its limit", "within its rate", "workers keep their bounds",
    ),
    "A workflow could miss a signal, continue after its cancellation, or skip an undo.": (
        "signals are received once", "cancelled jobs stop", "undone before the end",
    ),
    "The cluster could have other members than its operator believes.": (
        "a member and its address are one", "members change as asked",
    ),
    "A member could run out of memory or disk space, or stall under load.": (
        "bounded memory", "bounded work per entry", "bounded work between snapshots",
        "every time to live ends", "a drained store holds nothing",
    ),
    "Calls could be slow, or fail for a while, although a majority is healthy.": (
        "elections only when needed", "replication keeps pace", "requests are served",
        "members answer at once", "clients retry on time", "stable leader", "stalled leader hands over",
        "full leader hands over", "stopped leader hands over", "succession",
    ),
    "A process could stop, or lose its connections, without a cause.": ("only what the file says",),
    "The cluster could stop serving calls and running jobs.": (
        "a full disk is not fatal", "members look after their disks", "a full leader makes no jobs",
        "liveness", "event budget", "fatal", "exception",
    ),
}  # fmt: skip
LOSSES: Final = {
    oracle: loss for loss, names in _BY_LOSS.items() for oracle in ORACLES if plain_name(oracle) in names
}
"""Says for each oracle what a user would have lost if its violation had happened in production."""


def consequences_of(oracle: str) -> list[str]:
    """Return the sentences that follow a violation. A user's own oracles have none."""
    loss = LOSSES.get(oracle)
    return (
        [f"The guarantee: {ORACLES[oracle]}.", f"If this happened in production, {loss[0].lower()}{loss[1:]}"]
        if loss
        else []
    )
