"""Defines the guided lessons. Tests play each one with and without its safeguard."""

from typing import Final

from quorker_sim.experiments.playground.guide import Guide, GuideStep, Lesson

SUCCEEDED: Final = "Succeeded"


def _start(text: str) -> GuideStep:
    return GuideStep(text, "Start the cluster", (), lambda now: now.is_ready)


def _has_new_leader(now: Guide) -> bool:
    return now.leader not in (0, now.cast["leader"])


def _has_job(now: Guide, name: str) -> bool:
    """Return whether this member has committed the entry that created job A."""
    entry = now.job().entry
    member = now.member(name)
    return entry is not None and entry in member.log and member.commit_index >= entry.index


ELECTION: Final = Lesson(
    "An election",
    "A member votes only for a candidate whose log is as new as its own.",
    "vote-for-any-log",
    (
        _start(
            "These three members have no leader yet. The ring around each member is its election timer, "
            "which has a random length. The member whose timer runs out first asks the others for their "
            "votes. It needs a majority: two of the three, counting itself."
        ),
        GuideStep(
            "Member {leader} leads. Its heartbeats refill the timers of the others, so nobody starts another "
            "election. Now let one follower fall behind: cut off member {first}, and give member {leader} a job.",
            "Isolate member {first} and enqueue a job",
            ("isolate first", "enqueue leader"),
            lambda now: _has_job(now, "second"),
        ),
        GuideStep(
            "Job A is committed, because a majority has it on disk. Compare the logs: member {first} lacks "
            "the entry marked A. What happens if the leader dies now?",
            "Kill member {leader}",
            ("kill leader",),
            lambda now: now.member("second").role == "pre-candidate" and now.waited(5),
        ),
        GuideStep(
            "Both survivors want to lead, but neither can reach a majority. Reconnect member {first}, and let "
            "it ask first. If it won, the cluster would continue from its log, which lacks job A.",
            "Reconnect member {first} and let it ask",
            ("reconnect first", "campaign first"),
            lambda now: _has_new_leader(now) and _has_job(now, "first"),
        ),
    ),
    decisive=3,
    held="Member {second} refused to vote for member {first}, whose log was older than its own. Then member "
    "{second} won, and sent job A to member {first}. Any two majorities share a member, so every new leader "
    "has every committed job.",
    broken="Member {second} voted for member {first} without comparing their logs. The new leader has never "
    "heard of job A, and will overwrite it in the other logs. An acknowledged job is lost.",
)

PARTITION: Final = Lesson(
    "A partition",
    "A leader commits an entry only when a majority has it on disk.",
    "leaders-commit-alone",
    (
        _start(
            "When the network splits, each side sees only silence from the other. No member can tell whether "
            "the others are dead or unreachable. This lesson shows why the two sides still never disagree "
            "about a job."
        ),
        GuideStep(
            "Member {leader} leads. Cut both of its links, and give it a job before it notices.",
            "Isolate member {leader} and enqueue a job",
            ("isolate leader", "enqueue leader"),
            lambda now: now.waited(1.5),
        ),
        GuideStep(
            "Member {leader} has written job A to its log, but its messages are lost. Look at the state of the "
            "job. Meanwhile, the timers of members {first} and {second} are running out, and together they "
            "are a majority.",
            "Let them elect a leader",
            (),
            lambda now: (
                _has_new_leader(now) and now.member("first").commit_index > now.member("leader").commit_index
            ),
        ),
        GuideStep(
            "The majority has a new leader in a newer term. The logs now differ at the same index, but only the "
            "entries of the majority are committed. Heal the network, and watch the log of member {leader}.",
            "Heal the network",
            ("heal-all",),
            lambda now: now.job().state == SUCCEEDED,
        ),
    ),
    decisive=1,
    held="Member {leader} replaced its uncommitted entries with those of the new leader. That broke no guarantee, "
    "because job A had not been acknowledged. Its client sent the job again, and it ran once.",
    broken="Member {leader} acknowledged job A although only its own disk had it. The other two members then "
    "elected a leader that has never heard of the job. The cluster has two histories, and an acknowledged job "
    "is lost.",
)

LEASE: Final = Lesson(
    "A lease and its fencing token",
    "The store refuses a result that comes with an old token.",
    "expired-workers-complete-jobs",
    (
        _start(
            "Each member here also runs a worker. A worker does not own its job: it has a lease, which it must "
            "keep renewing. If the worker dies, the lease expires, and another worker gets the job."
        ),
        GuideStep(
            "First watch a job without any fault. Its lease appears in the table of jobs. It comes with a fencing "
            "token, a number that is higher for each new lease.",
            "Enqueue a job",
            ("enqueue leader",),
            lambda now: now.job().state == SUCCEEDED,
        ),
        GuideStep(
            "Worker {holder} reported its result together with token 1. That was the job's current token, so the "
            "store accepted the result. The next job will have less luck.",
            "Enqueue another job",
            ("enqueue leader",),
            lambda now: now.is_working,
        ),
        GuideStep(
            "Worker {holder} runs job B with token 2. Freeze its process, as a long garbage collection or a "
            "suspended virtual machine would. Then nobody renews the lease, and you can watch it run down.",
            "Freeze member {holder}",
            ("freeze holder",),
            lambda now: now.job().deliveries == 2 and now.is_working,
        ),
        GuideStep(
            "The lease has expired, and another worker runs job B with token 3. But worker {holder} is not dead, "
            "and still believes that the job is its own. When it continues, it will report its result.",
            "Let member {holder} continue",
            ("resume holder",),
            lambda now: now.job().state == SUCCEEDED,
        ),
    ),
    decisive=4,
    held="The store refused the result with token 2, and accepted the one with token 3. Job B ran twice, which "
    "no queue can prevent, but only one run counted. If your task passes the token to your database, that can "
    "refuse the writes of the old worker too.",
    broken="The store accepted the result of worker {holder}, whose lease had expired. Job B counts as done while "
    "its true holder is still working on it, and the result of that worker will be thrown away.",
)

CLOCK: Final = Lesson(
    "A wrong clock",
    "Leases are measured in elapsed time, not by the time of day.",
    "leases-follow-the-wall-clock",
    (
        _start(
            "A lease ends after some seconds, so somebody has to measure time. But the time of day can jump, for "
            "example when NTP corrects it. This lesson moves the clock of the member that measures the leases."
        ),
        GuideStep(
            "Member {leader} leads, and writes a time into every log entry. Leases expire by that time. Enqueue "
            "a job, so that there is a lease to watch.",
            "Enqueue a job",
            ("enqueue leader",),
            lambda now: now.is_working,
        ),
        GuideStep(
            "Worker {holder} runs job A. Its lease lasts 12 seconds, and the job needs only 5. Now set the "
            "leader's clock ahead by an hour. By that clock, the lease expired long ago.",
            "Set the clock of member {leader} ahead",
            ("clock-ahead leader",),
            lambda now: now.job().state == SUCCEEDED,
        ),
    ),
    decisive=2,
    held="The lease did not notice, and job A ran once. The leader counts elapsed time with its monotonic clock, "
    "which never jumps, and each new leader continues that count. The time of day decides only when scheduled "
    "jobs are due.",
    broken="The leader saw an hour pass in an instant, and ended the lease of a healthy worker. Job A must run "
    "again, although worker {holder} is still working on it. In a busy cluster, this would hit every running job "
    "at once.",
)

POWER_CUT: Final = Lesson(
    "A power cut",
    "A member syncs an entry to its disk before it confirms the entry.",
    "the-log-is-never-synced",
    (
        _start(
            "Three copies of a job protect it if one machine fails. They do not help if all three are only in "
            "memory, and the whole rack loses power."
        ),
        GuideStep(
            "Enqueue a job. Each member writes the entry, waits for fsync, and only then confirms it. The job is "
            "acknowledged when a majority has confirmed it.",
            "Enqueue a job",
            ("enqueue leader",),
            lambda now: now.job().entry,
        ),
        GuideStep(
            "Job A was acknowledged a moment ago, so your application relies on it. This is the worst time for a "
            "power cut.",
            "Cut the power",
            ("power-cut",),
            lambda now: now.waited(1),
        ),
        GuideStep(
            "All members are down, and their memory is gone. The logs now show what is on the disks. Can you "
            "find the entry marked A?",
            "Restore the power",
            ("restart leader", "restart first", "restart second"),
            lambda now: now.job().state == SUCCEEDED,
        ),
    ),
    decisive=2,
    held="The members read their logs, elected a leader, and rebuilt the job store from the entries. Job A "
    "was still there. It started again, because the power cut had interrupted it. A job that was acknowledged is on the disks of a majority.",
    broken="The entries had only reached the operating system's cache, so the power cut erased all three copies. "
    "The new leader has never heard of job A. An acknowledged job is lost, and the members cannot even tell.",
)

LESSONS: Final = {
    "election": ELECTION,
    "partition": PARTITION,
    "lease": LEASE,
    "clock": CLOCK,
    "power-cut": POWER_CUT,
}
