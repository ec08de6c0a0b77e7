"""Finds etcd's transcripts, and lists our deliberate differences.

To run the transcripts, clone the library, and point `QUORKER_VECTORS` at the clone:

    git clone https://github.com/etcd-io/raft ../etcd-raft
    QUORKER_VECTORS=../etcd-raft .venv/bin/python -m pytest tests/core/raft -k vectors

The tests pass with etcd's commit `cdfbeed3149e`. Check it out if newer transcripts fail.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Final

from tests.support.transcript.parser import FENCE, Transcript, parse_transcript

VECTORS_VARIABLE: Final = "QUORKER_VECTORS"


class VectorKind(Enum):
    """What a transcript tests. The value lists the directives that only such a transcript has."""

    QUORUM = frozenset({"committed", "vote"})
    CONFCHANGE = frozenset({"simple", "enter-joint", "leave-joint"})
    INTERACTION = frozenset({"add-nodes"})


def vectors_root(repository: Path, environment: Mapping[str, str]) -> Path:
    """The folder of the vectors: as the environment says, or beside the repository."""
    return Path(environment.get(VECTORS_VARIABLE) or repository.parent / "shared" / "vectors")


def find_vectors(root: Path, kind: VectorKind) -> list[Path]:
    """Every transcript of this kind below `root`, sorted by name."""
    found = [
        path
        for path, transcript in _transcripts(root)
        if not kind.value.isdisjoint(directive.name for directive in transcript.directives)
    ]
    return sorted(found, key=lambda path: path.name)


def _transcripts(root: Path) -> Iterator[tuple[Path, Transcript]]:
    for path in root.rglob("*.txt"):
        text = path.read_text(encoding="utf-8")
        if f"\n{FENCE}\n" in text:
            yield path, parse_transcript(text)


VOTE_REQUESTS_WAIT: Final = (
    "A candidate's requests for votes wait until its own vote is durable; etcd sends them at once when storage is "
    "asynchronous. Else a candidate could ask on the strength of entries it has not written, crash, come back "
    "without them, stand in the same term again, and be elected by a vote that was meant for the longer log."
)


@dataclass(frozen=True, slots=True)
class Deviation:
    """A known difference from etcd. `differing` directives may print something else, and the first
    prints `first`."""

    reason: str
    equivalent: str
    differing: int
    first: str


DEVIATIONS: Final[Mapping[str, Deviation]] = {
    "async_storage_writes.txt": Deviation(
        VOTE_REQUESTS_WAIT, "async_storage_pipeline.txt", differing=1, first="MsgVote"
    ),
    "async_storage_writes_append_aba_race.txt": Deviation(
        VOTE_REQUESTS_WAIT, "async_overwritten_writes.txt", differing=31, first="MsgVote"
    ),
}
"""By the name of etcd's transcript. The tests fail if such a transcript runs as etcd wrote it,
differs by more, or still differs with `early_vote_requests`."""
