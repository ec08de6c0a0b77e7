"""Writes a text with the names that a story gives to processes, jobs, tokens and log entries."""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

from quorker_sim.cases.case import Case
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.stories.narration.subject_summary import SubjectSummary
from quorker_sim.world.process_ids import ProcessId
from quorker_sim.world.text import Tag, Text, entry, fill, rewritten, values_in

_SEPARATORS: Final = (", ", " and ")


def capitalized(words: str) -> str:
    return f"{words[:1].upper()}{words[1:]}"


def client_name(subject: SubjectSummary, lane: str) -> str:
    """Return the name for the lane of a client. The last client of a deployment is no worker, and
    neither is the operator of a real cluster, who comes after the clients."""
    number = ProcessId(lane).number
    if subject.has_production_code and number == len(subject.homes) + 1:
        return "the operator"
    return "the client" if subject.workers < number <= len(subject.homes) else f"worker {number}"


def format_entry_range(first: int, last: int = 0) -> str:
    return Text(fill("entries {} to {}", first, last) if last > first else entry(first), tag=Tag.LIST)


def as_in_sentence(text: str) -> str:
    """Leave out the details that only the trace needs, and spell out ranges of entries."""

    def name(part: Text) -> str | None:
        if part.tag is Tag.ENTRIES:
            return format_entry_range(*map(int, values_in(part, Tag.NUMBER)))
        return "" if part.tag is Tag.ASIDE else None

    return rewritten(text, name)


def with_process_names(text: str, name_of: Callable[[str], str]) -> str:
    """Return a text with names such as "member 1", "members 1 and 2" and "worker 3" for its lanes.
    `name_of` names the clients."""
    pieces = [*filter(None, _pieces(text))]
    names = list[str]()
    for position, piece in enumerate(pieces):
        if not _is_member(piece):
            names.append(name_of(piece) if isinstance(piece, Text) else piece)
        elif _are_listed(pieces[max(position - 2, 0) : position + 1]):
            names.append(str(ProcessId(piece).number))
        else:
            names.append(
                f"{'members' if _are_listed(pieces[position : position + 3]) else 'member'} {ProcessId(piece).number}"
            )
    return "".join(names)


def _pieces(text: str) -> Iterator[str]:
    """Yield the lanes of a text, and the plain strings between them."""
    if isinstance(text, Text) and text.tag is not Tag.LANE:
        for part in text.parts:
            yield from _pieces(part)
    else:
        yield text


def _is_member(piece: str) -> bool:
    return isinstance(piece, Text) and ProcessId(piece).is_member


def _are_listed(pieces: Sequence[str]) -> bool:
    """Return whether these are two members with a separator between them."""
    return len(pieces) == 3 and _is_member(pieces[0]) and pieces[1] in _SEPARATORS and _is_member(pieces[2])


def caller_in(case: Case) -> str:
    """Name whoever makes a call. In a deployment, "the client" is the process that is no worker."""
    return "the caller" if isinstance(case.subject, Deployment) else "the client"
