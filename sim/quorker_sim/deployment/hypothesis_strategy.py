"""Draws scenario files with `[cluster]` for Hypothesis."""

from typing import Any, Final, TypeAlias

from hypothesis import strategies as st

from quorker_core.version import VERSION
from quorker_sim.cluster.cases.deployments.vocabulary import CHANGES, FAULTS

File: TypeAlias = dict[str, Any]
LAST_SECOND: Final = 6  # Every line begins by then.
AMOUNTS: Final = {"delay": ("20ms", "150ms"), "by": ("-30s", "3s", "10m"), "from": ("all", "all", "members")}


@st.composite
def deployments(draw: st.DrawFn, faults_max: int = 2) -> File:
    """Return a Hypothesis strategy for scenarios with `[cluster]`, as dicts that `run` accepts.

    Each has two writes a second, a job, perhaps further jobs, fetches or locks, and up to
    `faults_max` faults or changes of the members. It takes about half a minute of simulated time.
    No job ends just when a fault begins, so real processes should come to the same conclusions.
    """
    cluster = draw(_clusters())
    words = [word for word in _WORDS if cluster["members"] > 1 or word in _OF_ONE_MEMBER]
    words += ["kill", "kill", "sigterm", "sigterm"]  # These are the most common.
    chosen = draw(st.lists(st.sampled_from(words), min_size=min(1, faults_max), max_size=faults_max))
    # A file may lose one disk, and a change names a member that still exists.
    once = [word for place, word in enumerate(chosen) if word not in _ONCE or not _ONCE & {*chosen[:place]}]
    writes = {"at": "125ms", "kind": "write", "every": "500ms", "times": 2 * (LAST_SECOND + 3)}
    job: File = {"at": 0, "kind": "enqueue", "work": "8s"}  # It runs whenever a fault begins.
    work = [[job], *draw(st.lists(_work(cluster["workers"]), max_size=2))]
    return {
        "found": {"version": VERSION},  # It is not handwritten, so a fault may miss without a warning.
        "cluster": cluster,
        "plan": [draw(_line(word, cluster)) for word in once],
        "ops": [
            writes,
            *(
                op | {"at": f"{300 + 150 * place + 1000 * op['at']}ms"}
                for place, ops in enumerate(work)
                for op in ops
            ),
        ],
    }


_LEFT_OUT: Final = ("lossy-link", "damaged-disk", "clock-rate", "add-worker", "failing-task", "crashing-task")
"""Real processes refuse a lossy link. The other words need an App, or are rare in small files."""
_WORDS: Final = [word for word in (*FAULTS, *CHANGES) if word not in _LEFT_OUT]
_ONCE: Final = {"lost-disk", *CHANGES}
_OF_ONE_MEMBER: Final = FAULTS.keys() - {"deaf", "mute", "lost-disk"} | {"add-member"}


@st.composite
def _clusters(draw: st.DrawFn) -> File:
    members = draw(st.sampled_from((3, 3, 3, 3, 1, 5)))
    cluster: File = {"members": members, "workers": draw(st.integers(1, min(3, members + 1)))}
    options: dict[str, st.SearchStrategy[object]] = {
        "leader": st.integers(1, members),
        "slots": st.just(1),
        "profile": st.just("fast"),
        "lease": st.just("6s"),
        "shutdown_timeout": st.just("2s"),
        "round_trip": st.sampled_from(("10ms", "80ms")),
    }
    if cluster["workers"] <= members:
        options["embedded"] = st.just(True)
    if members > 1:
        options["zones"] = st.just([*"abcab"[:members]])
    for key in draw(st.lists(st.sampled_from(sorted(options)), max_size=3, unique=True)):
        cluster[key] = draw(options[key])
    return cluster | {"fetch_lease": "6s"}


@st.composite
def _line(draw: st.DrawFn, word: str, cluster: File) -> File:
    line: File = {"at": f"{draw(st.integers(2, LAST_SECOND))}s", "kind": word}
    member = draw(st.integers(1, cluster["members"]))
    if word in CHANGES:
        return line if word == "add-member" else line | {"member": member}
    fault = FAULTS[word]
    targets: list[File] = [{"target": "leader"}, {"member": member}]
    targets += [{"target": "follower"}] if cluster["members"] > 1 else []
    if fault.of_workers:
        targets = [
            *[{"target": "holder"}] * 3,
            {"worker": draw(st.integers(1, cluster["workers"]))},
            *targets,
        ]
    if word != "lost-disk" and "from" not in fault.keys:
        targets += [{"target": "members"}] if word not in ("deaf", "mute") else []
    targets += [{"zone": "a"}] if "zones" in cluster and word not in ("lost-disk", "deaf", "mute") else []
    line |= draw(st.sampled_from(targets))
    line |= {
        key: draw(st.sampled_from(AMOUNTS[key]))
        for key in fault.keys
        if key in AMOUNTS and (key != "from" or cluster["members"] > 1)
    }
    seconds = draw(st.sampled_from((1, 3, 14, None)))
    return line | ({"for": f"{seconds}s"} if seconds else {})


@st.composite
def _work(draw: st.DrawFn, workers: int) -> list[File]:
    """Draw some operations, whose `at` is in whole seconds."""
    op: File = {"at": draw(st.integers(0, 2)), "work": f"{draw(st.sampled_from((1, 4, 8)))}s"}
    worker = draw(st.integers(1, workers))
    choices: list[list[File]] = [
        [op | {"kind": "enqueue"}],
        [op | {"kind": "enqueue"}],
        [op | {"kind": "enqueue", "delay": "3s"}],
        [op | {"kind": "lock", "worker": worker}],
        [{"at": 0, "kind": "offer"}, op | {"at": 1, "kind": "fetch", "worker": worker}],
        [{"at": 5, "kind": "read", "consistency": "linearizable"}],
    ]
    return draw(st.sampled_from(choices))
