"""Records what pictures and summaries need beside the events: the members' logs, the committed
entries, and torn writes. These facts have no causes, and no explanation lists them."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, Protocol

from quorker_core.disk.filesystem import SECTOR_BYTES
from quorker_core.disk.wal import parse_segment_name
from quorker_core.jobs import store as job_store
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_core.jobs.commands.new_job import JobGrant, NewJob
from quorker_core.jobs.store import JobStore
from quorker_core.raft.core import Raft
from quorker_core.raft.messages import Entry
from quorker_sim.cluster.cases.knobs import SizeKnobs
from quorker_sim.cluster.stories.log_table import IN_SNAPSHOT, log_table
from quorker_sim.stories.story import Story
from quorker_sim.stories.subject_records import SubjectRecords

CALL_HEADER: Final = "quorker-scenario-call"
PADDING: Final = b" "  # makes the arguments of a job larger
EDITED: Final = b", edited "  # separates the first arguments of a job from what an edit has added


@dataclass(frozen=True, slots=True)
class LogChange:
    """Says that a member keeps its first `kept` entries, and that entries of `terms` follow
    in place of `dropped` others."""

    at_ns: int
    member: int
    kept: int
    terms: tuple[int, ...]
    commit_index: int
    dropped: int


@dataclass(frozen=True, slots=True)
class CommittedEntry:
    """Holds an entry, with the time at which the first member committed it. That was `took_ns`
    after the leader had made it."""

    at_ns: int
    entry: Entry
    took_ns: int = 0


class Ordered(Protocol):
    """Describes a job that a client has asked for. `ids` gets its id when it is committed."""

    ids: list[str]
    fate: str


def name_of(job: NewJob | JobGrant) -> bytes:
    """Return what identifies a job for oracles and stories. The jobs of a deployment have it in a
    header, because their arguments are the user's."""
    return dict(job.headers).get(CALL_HEADER, "").encode() or name_in(job.args)


def name_in(args: bytes) -> bytes:
    """Return the part of the arguments that identifies a job for oracles and stories, even after an
    edit."""
    return args.partition(EDITED)[0].rstrip(PADDING)


@dataclass(frozen=True, slots=True)
class TornWrite:
    """Describes a file of the log, of whose unsynced sectors a power cut kept some and lost others.

    `synced` is the file before the write, and `written` is the file as the member saw it.
    """

    at_ns: int
    member: int
    directory_id: bytes
    path: str
    synced: bytes
    written: bytes
    kept: tuple[int, ...]
    lost: tuple[int, ...]


class Facts(SubjectRecords):
    """Collects the facts of one run. `now` returns the true time."""

    def __init__(self, now: Callable[[], int]) -> None:
        super().__init__()
        self.log_changes: list[LogChange] = []
        self.committed: list[CommittedEntry] = []
        self.stores: dict[int, bytes] = {}  # the job store before a position of `committed`; b"" is empty
        self.first_level = FIRST_LEVEL
        self.keeps_history = False  # Only real members store the jobs that leave their memory.
        self.move_every = 0  # the `MOVE_EVERY` of the stores, which the run of an App lowers
        self.orders: Mapping[bytes, Ordered] = {}  # by the arguments of the job
        self.torn_writes: list[TornWrite] = []
        self.probes: list[list[str]] = []  # for each probe, the list that will get its job's id
        self.given_up: set[int] = set()  # the tokens of leases that their holders took to be over
        self.shut_down: set[int] = set()  # the tokens of work that a shutdown has stopped
        self.unfit: dict[int, str] = {}  # why a worker cannot take the arguments of a job, by token
        self.work_ends_ns: dict[int, int] = {}  # when the work of each holder is done, by token
        # How the worker process of a frozen worker has ended, by token: "finished",
        # "failed", or killed by the watchdog because of the "lease" or the "timeout".
        self.process_ends: dict[int, str] = {}
        self.jobs_of_ops: dict[object, list[list[str]]] = {}  # of a deployment: the `ids` of each order
        self.deadlines: dict[tuple[int, int], int] = {}  # of real holders, by session or token, and entry
        self.surviving_index: int | None = None  # of the disks, if the story ends before the final checks
        self.sizes = SizeKnobs()  # with which the stores have applied the entries
        self.is_deployment = False
        self.about_app: list[str] = []  # sentences on the App of a deployment, and on what it skips
        self.task_calls: dict[bytes, str] = {}  # with an App: the words of each order, such as "pay(7)"
        # The run of an App replaces this function, because stories cannot import its decoder.
        self.arguments_in: Callable[[bytes], dict[str, object]] = lambda _: {"args": [], "kwargs": {}}
        self.is_cut_off = False  # A violation has ended the run, and its processes only unwind.
        self._now = now
        self._commit_index = 1  # Every log begins with one entry, in a snapshot.
        self._terms: dict[int, list[int]] = {}  # for each member, the term of each entry
        self._commits: dict[int, int] = {}
        self._made_ns: dict[tuple[int, int], int] = {}  # by the index and the term of an entry

    @property
    def has_app(self) -> bool:
        return bool(self.about_app)

    @property
    def has_logs(self) -> bool:
        return bool(self.log_changes)

    def logs_at(self, at_ns: int) -> dict[int, list[int]]:
        """Return the term of each entry of each member at an instant."""
        members = sorted({change.member for change in self.log_changes})
        return {member: self.log_at(member, at_ns)[0] for member in members}

    def log_lines(self, at_ns: int, index: int) -> list[str]:
        return [*log_table(self.logs_at(at_ns), index)]

    @property
    def probe_jobs(self) -> set[str]:
        return {job_id for ids in self.probes for job_id in ids}

    def bookmark(self) -> Callable[[], None]:
        changes = len(self.log_changes)
        committed = len(self.committed)
        probes = len(self.probes)
        orders = {**self.orders}
        given_up = {*self.given_up}

        def rewind() -> None:
            del self.log_changes[changes:], self.committed[committed:], self.probes[probes:]
            self.orders = orders
            self.given_up = given_up

        return rewind

    def begin_log(self, store: JobStore) -> None:
        """Record that the next entries apply to this store, of a new or a restored cluster."""
        self.stores[len(self.committed)] = b"".join(store.snapshot().chunks()) if store.applied_index else b""
        self._commit_index = max(1, store.applied_index)
        self._made_ns.clear()

    def begin_alone(self, level: int, *, keeps_history: bool) -> None:
        """Record that the entries apply to a store without members, which begins at this level."""
        self.first_level = level
        self.stores[0] = b""
        self.keeps_history = keeps_history
        self.move_every = vars(job_store)["MOVE_EVERY"]

    def on_log(self, raft: Raft) -> LogChange | None:
        """Record and return how a member's log differs from the last call. Compacted entries stay
        known."""
        log = raft.log
        known = self._terms.setdefault(raft.node_id, [])
        snapshot = log.first_index - 1
        kept = min(len(known), raft.last_index)
        while kept > snapshot and known[kept - 1] != log.term_at(kept):
            kept -= 1
        terms = tuple(entry.term for entry in log.entries(max(kept, snapshot) + 1, raft.last_index + 1))
        if kept < snapshot or (kept and known[kept - 1] not in (IN_SNAPSHOT, log.term_at(kept))):
            kept = 0
            terms = snapshot * (IN_SNAPSHOT,) + terms
        if not terms and kept == len(known) and raft.commit_index == self._commits.get(raft.node_id):
            return None
        change = LogChange(self._now(), raft.node_id, kept, terms, raft.commit_index, len(known) - kept)
        known[kept:] = terms
        for index, term in enumerate(terms, kept + 1):
            self._made_ns.setdefault((index, term), change.at_ns)
        self._commits[raft.node_id] = raft.commit_index
        self.log_changes.append(change)
        if snapshot <= self._commit_index < raft.commit_index <= raft.last_index:
            entries = log.entries(self._commit_index + 1, raft.commit_index + 1)
            for entry in entries:
                made_ns = self._made_ns.get((entry.index, entry.term), change.at_ns)
                self.committed.append(CommittedEntry(change.at_ns, entry, change.at_ns - made_ns))
            self._commit_index = raft.commit_index
            self.move_every = vars(job_store)["MOVE_EVERY"]
        return change

    def log_at(self, member: int, at_ns: int) -> tuple[list[int], int]:
        """Return the term of each entry that a member had at an instant, and its commit index."""
        terms = list[int]()
        commit_index = 0
        for change in self.log_changes:
            if change.member == member and change.at_ns <= at_ns:
                terms[change.kept :] = change.terms
                commit_index = change.commit_index
        return terms, commit_index

    def on_disk_crashed(
        self,
        member: int,
        directory_id: bytes,
        unsynced: Mapping[str, tuple[bytes, bytes]],
        left: Mapping[str, bytes | None],
    ) -> None:
        """Record the torn write of a crash, if any. `unsynced` has the synced and the written
        contents of files before the crash, and `left` has the files after it."""
        kept, lost = sectors_of_log(unsynced, left)
        if kept and lost:
            path = _newest_segment(left)
            self.torn_writes.append(
                TornWrite(self._now(), member, directory_id, path, *unsynced[path], kept, lost)
            )


def sectors_of_log(
    unsynced: Mapping[str, tuple[bytes, bytes]], left: Mapping[str, bytes | None]
) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return which sectors of an unsynced write to the log are in `left`, and which are not."""
    path = _newest_segment(left)
    synced, written = unsynced.get(path, (b"", b""))
    changed = _differing(synced, written)
    missing = _differing(left.get(path) or b"", written)
    return tuple(sorted(changed - missing)), tuple(sorted(changed & missing))


def _newest_segment(paths: Iterable[str]) -> str:
    """Recovery ignores what an earlier crash left at the end of an older segment."""
    segments = {name: path for path in paths if (name := parse_segment_name(path.rpartition("/")[2]))}
    return segments[max(segments)] if segments else ""


def _differing(content: bytes, written: bytes) -> set[int]:
    """Return the numbers of the sectors in which `content` differs from `written`."""
    content = content.ljust(len(written), b"\0")
    return {
        start // SECTOR_BYTES
        for start in range(0, len(written), SECTOR_BYTES)
        if content[start : start + SECTOR_BYTES] != written[start : start + SECTOR_BYTES]
    }


def facts_of(story: Story) -> Facts:
    """Return the facts of a story of quorker's cluster, which begin with the first call."""
    if not isinstance(story.facts, Facts):
        story.facts = Facts(lambda: story.now())  # The simulator replaces `now`.
    return story.facts
