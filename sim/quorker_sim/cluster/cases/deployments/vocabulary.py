"""Lists the words of a file with `[cluster]`, for its reader, stories and `quorker sim keys`."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from quorker_core.jobs.records.limits import DEFAULT_LIMITS
from quorker_core.timing import CALL_SECONDS, LEASE_SECONDS, SHUTDOWN_SECONDS, TIMINGS
from quorker_sim.cases.faults import FaultKind
from quorker_sim.cluster.cases.deployments.safeguards import SAFEGUARDS
from quorker_sim.cluster.cases.operations import OpKind

F = FaultKind
K = OpKind


class Key(NamedTuple):
    """Describes a key. A `default` of None depends on other keys, and the meaning says how."""

    default: object
    meaning: str


CLOCK: Final = "2030-01-01T00:00:30Z"  # Few schedules have a slot at this instant.
CLUSTER: Final[Mapping[str, Key]] = {
    "app": Key(None, 'the App whose declarations the jobs have, as "tasks:app", beside this file'),
    "work": Key(None, 'with `app`: how long the jobs of each task take, as { pay = "2s" }'),
    "clock": Key(CLOCK, "with `app`: the wall time at time zero"),
    "tenants": Key(None, "with `app`: rules from time zero on, as { acme = { weight = 3 } }; see set-rule"),
    "limits": Key(None, 'with `app`: rules from time zero on, as { crawl = { rate = "1/s" } }'),
    "until": Key(None, "when the story ends; by default, when its work has ended"),
    "members": Key(3, "the number of members"),
    "workers": Key(1, "the number of processes of `quorker worker`"),
    "embedded": Key(False, "worker 1 runs inside member 1, and so on"),
    "leader": Key(1, "the member that leads at time zero"),
    "slots": Key(10, "how many jobs a worker runs at a time (--workers)"),
    "profile": Key("default", f"the members' timing profile: {' or '.join(TIMINGS)}"),
    "election_timeout": Key(None, "the profile's by default"),
    "lease": Key(f"{TIMINGS['default'].session_ttl_ms / 1000:g}s", f"of workers, at least {LEASE_SECONDS[0]}s; if embedded, the profile's by default"),
    "shutdown_timeout": Key(f"{SHUTDOWN_SECONDS:g}s", "how long jobs, but no locks or fetches, may continue after SIGTERM"),
    "fetch_lease": Key(f"{DEFAULT_LIMITS.invisibility_ms / 60_000:g}m", "a fetch that is not renewed ends after this time"),
    "max_lost": Key(DEFAULT_LIMITS.max_lost_deliveries, "a job that loses this many workers is quarantined"),
    "zones": Key(None, 'the zone of each member, as ["a", "a", "b"]; the client is in the first zone'),
    "worker_zones": Key(None, "the zone of each worker; by default, worker N is beside member N"),
    "round_trip": Key("0s", 'between zones, or else between all processes; or by pair, as { a.b = "30ms" }'),
    "without": Key([], f"safeguards to remove, for teaching: {', '.join(SAFEGUARDS)}"),
}  # fmt: skip
TARGETS: Final[Mapping[str, Key]] = {
    "target": Key(None, '"leader", "follower", "holder" (of a job or lock), "members" or "workers"'),
    "member": Key(None, "instead of `target`: a member's number, or a list of numbers"),
    "worker": Key(None, "instead of `target`: a worker's number, or a list of numbers"),
    "zone": Key(None, "instead of `target`: all members and workers of this zone"),
}
FAULT_KEYS: Final[Mapping[str, Key]] = {
    **TARGETS,
    "for": Key(None, "how long the fault lasts; by default, to the end of the run"),
    "from": Key("all", 'the other side: "all", "members", "clients" (workers too), a zone, or members\' numbers'),
    "delay": Key(None, "a duration"),
    "by": Key(None, 'a duration, such as "10m" or "-30s"'),
    "app": Key(None, 'with `app`: another version of it, as "tasks_v2:app", with which the worker starts'),
    "task": Key(None, "with `app`: the name of the task"),
    "args": Key(None, "with `app`: strike only the jobs with these arguments"),
    "error": Key("ConnectionError", 'an exception class, as "TimeoutError" or "tasks.CardDeclined"'),
    "rate": Key(None, "the seconds that the clock counts in a true second, from 0.5 to 2"),
    "share": Key(None, "of the packets that are lost, from 0.001 to 0.5"),
    "torn": Key(False, "wait for the next write of over 512 bytes to a log, of which only some sectors reach the disk"),
}  # fmt: skip
OP_KEYS: Final[Mapping[str, Key]] = {
    "worker": Key(None, "who makes the call; by default the client, or worker 1 for a fetch or lock"),
    "task": Key(None, "with `app`: the name of the task"),
    "args": Key(None, 'with `app`: its arguments, as a list or a table; "$n" counts the repetitions'),
    "using": Key(None, 'with `app`: options of `task.using`, as { unique = "order 7" }; `after` and `batch` take names'),
    "app": Key(None, "with `app`: another version of it, whose declarations the caller has"),
    "work": Key("0s", "how long the job takes, or how long the fetch or lock is held"),
    "delay": Key("0s", "the job starts this much later"),
    "priority": Key(0, "a job with a higher priority starts first"),
    "wait_for": Key(f"{CALL_SECONDS:g}s", "how long the caller waits; a fetch or lock waits without a limit by default"),
    "renew": Key(True, "renew the fetch during the work"),
    "then": Key("acknowledge", 'what follows the work: "acknowledge", "requeue" or "forget"'),
    "name": Key(None, "of the lock or the counter, or of a job that a later call waits for"),
    "consistency": Key("local", '"local" or "linearizable"'),
    "tenant": Key(None, 'with `app`: the name of a tenant, or "*" for the defaults of all tenants'),
    "limit": Key(None, 'with `app`: a limit key such as "export/acme", or a task or group for all its keys'),
    "weight": Key(None, "with `app`: the tenant's share of the slots"),
    "concurrency": Key(None, "with `app`: how many jobs of the tenant or key may run at a time"),
    "waiting_max": Key(None, "with `app`: refuse new jobs while this many of the tenant wait to start"),
    "rate": Key(None, 'with `app`: the starts of a key in a period, as "10/s"'),
    "burst": Key(None, "with `app`: how many jobs may start at once under that `rate`"),
    "paused": Key(None, "with `app`: true starts no more jobs of the limit, and false resumes it"),
    "reset": Key(False, "with `app`: remove the rule"),
}  # fmt: skip
RULE_SETTINGS: Final = ("weight", "concurrency", "waiting_max", "rate", "burst", "paused")


class FaultWord(NamedTuple):
    """Describes a kind of line in `[[plan]]`. `begins` and `ends` are for stories. A fault that
    is not `of_each` process strikes all its targets together."""

    kind: FaultKind
    meaning: str
    begins: str
    ends: str = ""
    keys: tuple[str, ...] = ()
    of_workers: bool = True
    of_each: bool = True


FAULTS: Final[Mapping[str, FaultWord]] = {
    "kill": FaultWord(
        F.CRASH,
        "SIGKILL; the process starts again after `for`",
        "{who} is killed, and stays down for {time}{version}",
        keys=("app",),
    ),
    "sigterm": FaultWord(
        F.STOP,
        "the process shuts down, and starts again when it has ended and `for` has passed",
        "{who} gets SIGTERM, and {again}{version}",
        keys=("app",),
    ),
    "freeze": FaultWord(F.PAUSE, "SIGSTOP, and SIGCONT after `for`; sync tasks continue in their worker processes", "{who} is frozen for {time}", "{who} runs again"),
    "power-cut": FaultWord(
        F.POWER_CUT,
        "like kill, but no connection is closed; the default target is all members",
        "a power cut strikes {who} for {time}",
        keys=("torn",),
        of_each=False,
    ),
    "partition": FaultWord(
        F.ISOLATE,
        "nothing passes between the targets and the other side",
        "the network separates {who} from {others} for {time}",
        "the network connects {who} to {others} again",
        ("from",),
        of_each=False,
    ),
    "deaf": FaultWord(
        F.DEAF,
        "a member sends, but receives nothing from the other members",
        "{who} receives nothing from the other members for {time}",
        "the network connects {who} again",
        of_workers=False,
    ),
    "mute": FaultWord(
        F.MUTE,
        "a member receives, but nothing that it sends reaches the other members",
        "nothing from {who} reaches the other members for {time}",
        "the network connects {who} again",
        of_workers=False,
    ),
    "slow-link": FaultWord(
        F.SLOW_PAIR,
        "each packet between the targets and the other side takes `delay` longer, in each direction",
        "packets of {who} to and from {others} take {amount} longer for {time}",
        "the links of {who} are fast again",
        ("from", "delay"),
        of_each=False,
    ),
    "lossy-link": FaultWord(
        F.LOSSY_LINK,
        "a `share` of the packets between the targets and the other side is lost, and TCP repeats them",
        "{share} of the packets of {who} to and from {others} are lost for {time}",
        "the links of {who} lose no more packets",
        ("from", "share"),
        of_each=False,
    ),
    "slow-disk": FaultWord(
        F.DISK_SLOW,
        "each sync of a member takes `delay`",
        "each sync of {who} takes {amount} for {time}",
        "the disk of {who} is fast again",
        ("delay",),
        of_workers=False,
    ),
    "stalled-disk": FaultWord(
        F.DISK_STALL,
        "no sync of a member returns",
        "the disk of {who} finishes no write for {time}",
        "the disk of {who} works again",
        of_workers=False,
    ),
    "full-disk": FaultWord(
        F.FILE_FULL,
        "a member's disk has no free space",
        "the disk of {who} is full for {time}",
        "the disk of {who} has space again",
        of_workers=False,
    ),
    "lost-disk": FaultWord(
        F.WIPE,
        "a member dies, and rejoins with an empty disk after `for`",
        "{who} loses its disk, and stays down for {time}",
        of_workers=False,
    ),
    "damaged-disk": FaultWord(
        F.FILE_ROT,
        "a member dies, a bit of its synced log flips, and it starts again after `for`",
        "{who} is killed with a damaged disk, and stays down for {time}",
        of_workers=False,
    ),
    "wrong-clock": FaultWord(
        F.CLOCK_WRONG_FOR_GOOD,
        "the wall clock is set ahead or back, as `by` says",
        "the wall clock of {who} is set {way} by {amount} for {time}",
        "the wall clock of {who} is set right",
        ("by",),
    ),
    "clock-rate": FaultWord(
        F.CLOCK_RATE,
        "the monotonic clock, which measures leases and timeouts, runs at `rate`",
        "the monotonic clock of {who} runs {drift} for {time}",
        "the monotonic clock of {who} runs right again",
        ("rate",),
    ),
    "failing-task": FaultWord(
        F.FAILING_TASK,
        "each attempt of `task` that begins raises `error`, at once or after `delay`",
        "each attempt of {task} fails with {error}{after} for {time}",
        "the attempts of {task} no longer fail",
        ("task", "args", "error", "delay"),
        of_each=False,
    ),
    "crashing-task": FaultWord(
        F.CRASHING_TASK,
        "like failing-task, but the attempt crashes its process; a worker restarts after 1s",
        "each attempt of {task} crashes its process{after} for {time}",
        "the attempts of {task} no longer crash",
        ("task", "args", "delay"),
        of_each=False,
    ),
}  # fmt: skip
ADD_WORKER: Final = FaultWord(
    F.ADD_WORKER, "a new worker with the next number starts", "{who} is added{version}"
)
STRIKES: Final = {**FAULTS, "add-worker": ADD_WORKER}  # the words whose lines become faults of a case
OF_TASKS: Final = (F.FAILING_TASK, F.CRASHING_TASK)
OF_WORKERS: Final = {
    F.CRASH: F.CLIENT_CRASH,
    F.PAUSE: F.CLIENT_PAUSE,
    F.ISOLATE: F.CLIENT_ISOLATE,
    F.CLOCK_RATE: F.CLIENT_CLOCK_RATE,
}
"""These faults have a kind of their own for clients, by which the oracles know that the members are
healthy."""
WORDS: Final = {
    kind: name for name, word in STRIKES.items() for kind in (word.kind, OF_WORKERS.get(word.kind)) if kind
}


class Word(NamedTuple):
    """Describes a change of the members, or an operation."""

    meaning: str
    keys: tuple[str, ...]


CHANGES: Final[Mapping[str, Word]] = {
    "add-member": Word("a new member with the next id starts and joins", ("zone",)),
    "remove-member": Word("the member is removed, and turned off", ("member",)),
    "replace-member": Word("remove-member, and then add-member in the same zone", ("member",)),
    "add-worker": Word(ADD_WORKER.meaning, ("zone", "app")),
}
ENQUEUE_KEYS: Final = ("task", "args", "using", "work", "delay", "priority", "wait_for", "name", "app")
OPS: Final[Mapping[str, Word]] = {
    "enqueue": Word("enqueue a job, which a worker runs", ENQUEUE_KEYS),
    "offer": Word("create a job for the storage API, which only a fetch takes", ("wait_for",)),
    "fetch": Word("take an offered job, and work on it", ("work", "wait_for", "renew", "then")),
    "lock": Word("take a lock, and hold it during the work", ("name", "work", "wait_for")),
    "write": Word("add 1 to a counter", ("name", "wait_for")),
    "read": Word("read a counter", ("name", "consistency")),
    "set-rule": Word(
        "with `app`: change a rule, as `quorker tenant set` and `quorker limit set` do",
        ("tenant", "limit", *RULE_SETTINGS, "reset"),
    ),
}


CALL_WORDS: Final[Mapping[str, str]] = {K.INCREMENT: "write", K.READ_LOCAL: "read", K.READ_LINEAR: "read"}
WORDS_FOR_KINDS: Final[Mapping[str, str]] = {
    **dict.fromkeys((F.CRASH, F.CLIENT_CRASH), "kill"),
    **dict.fromkeys((F.STOP, K.CLOSE), "sigterm"),
    **dict.fromkeys((F.PAUSE, F.CLIENT_PAUSE), "freeze"),
    **dict.fromkeys((F.ISOLATE, F.SPLIT, F.LINE_STALL, F.CLIENT_ISOLATE), "partition"),
    **dict.fromkeys((F.WALL_JUMP, F.CLOCK_WRONG_FOR_GOOD, F.CLIENT_WALL_JUMP), "wrong-clock"),
    F.SLOW_PAIR: "slow-link",
    F.DISK_SLOW: "slow-disk",
    F.DISK_STALL: "stalled-disk",
    F.FILE_FULL: "full-disk",
    F.WIPE: "lost-disk",
    **dict.fromkeys((F.FILE_ROT, F.FILE_STALE, F.FILE_MISDIRECTED, F.LOSE_SUFFIX), "damaged-disk"),
    F.CLIENT_CLOCK_RATE: "clock-rate",
    K.REMOVE: "remove-member",
    K.SWAP: "replace-member",
    **CALL_WORDS,
}
"""The word that an error suggests for a kind of the files without `[cluster]`."""
SEARCH_SETTINGS: Final[Mapping[str, str]] = {
    "real": "it always runs production code; leave the key out",
    "timing": "it has production's timeouts; write `profile` in [cluster]",
    "chaos": "it lasts until its work has ended; leave the key out",
    "calm": "it lasts until its work has ended; leave the key out",
    "voters": "it has `members` in [cluster] instead",
    "spares": "it needs no spare machine for add-member; leave the key out",
    "jobs": "it has `workers`, `slots` and `lease` in [cluster], and `work` in each operation",
    "raft": "it has only `election_timeout` and `without` in [cluster]",
    "network": "it has `round_trip` in [cluster], and the faults slow-link and lossy-link",
    "disk": "it has production's files, and the faults slow-disk and full-disk",
    "clocks": "it has the faults wrong-clock and clock-rate instead",
}
"""Says why a file with `[cluster]` refuses these keys of the search."""
