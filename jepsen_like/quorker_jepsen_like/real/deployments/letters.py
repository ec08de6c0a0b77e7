"""Gives each real job the letter that the same job has in the simulated story.

Ids differ between the runs, and so may the order of jobs. A job is the same if the same operation
has made it, or the same schedule for the same slot. Equal operations are paired in order.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from quorker_core.jobs.schedules.commands import RECURRING_HEADER, SLOT_HEADER
from quorker_jepsen_like.real.clients import CallLog
from quorker_sim.cluster.stories.facts import CALL_HEADER, facts_of
from quorker_sim.cluster.stories.holders import ledger_of
from quorker_sim.stories.names import job_letter
from quorker_sim.stories.story import Story

SAME_SLOT_MS: Final = 500  # An interval counts from when a worker has stored its schedule.
Headers = Mapping[str, str]


def letters_of(simulated: Story, record: CallLog, started: Mapping[str, Headers]) -> dict[str, str]:
    """Return the letters by the ids of the real jobs. `started` has the headers of those that ran.
    A job that the simulated run lacks gets a further letter."""
    letters = simulated.names.jobs
    pairs = [*_of_operations(simulated, record, started), *_of_slots(simulated, started)]
    known = {real: letters[same] for real, same in pairs if same in letters}
    others = sorted({*started, *record.offered} - {*known})
    return known | {real: job_letter(number) for number, real in enumerate(others, len(letters))}


def _of_operations(
    simulated: Story, record: CallLog, started: Mapping[str, Headers]
) -> Iterator[tuple[str, str]]:
    by_number = {number: job for job, number in record.asked.acknowledged.items()}
    by_number |= {int(each[CALL_HEADER]): job for job, each in started.items() if CALL_HEADER in each}
    for op, numbers in record.numbers_of_ops.items():
        real = sorted(by_number[number] for number in numbers if number in by_number)
        same = sorted({job for ids in facts_of(simulated).jobs_of_ops.get(op, ()) for job in ids})
        yield from zip(real, same, strict=False)
    offered = (job for call in simulated.calls if call.kind == "offer" for job in call.jobs)
    yield from zip(sorted(record.offered), sorted(map(str, offered)), strict=False)


def _of_slots(simulated: Story, started: Mapping[str, Headers]) -> Iterator[tuple[str, str]]:
    ledger = ledger_of(simulated)
    created = ledger.created if ledger else {}
    slots = _slots({job: dict(spec.headers) for job, (_, spec) in created.items()})
    for real, schedule, slot_wt in _slots(started):
        for same, other, other_wt in slots:
            if other == schedule and abs(other_wt - slot_wt) < SAME_SLOT_MS:
                yield real, same


def _slots(jobs: Mapping[str, Headers]) -> Sequence[tuple[str, str, int]]:
    of_slots = ((job, headers) for job, headers in jobs.items() if SLOT_HEADER in headers)
    return [(job, headers[RECURRING_HEADER], int(headers[SLOT_HEADER])) for job, headers in of_slots]
