"""Has the words for what the declarations of an App do to jobs: their calls, schedules, retries
and unique keys. All of it comes from the committed log."""

from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.lifecycle import ENDED, FAILED
from quorker_sim.cluster.stories.facts import Facts, name_of
from quorker_sim.cluster.stories.holders import Changes, Ledger
from quorker_sim.cluster.stories.job_table import cause_of
from quorker_sim.cluster.stories.slots import Slots, slot_of
from quorker_sim.world.phrases import counted, format_duration
from quorker_sim.world.text import Tag, Text, clipped, fill, job_id, tagged
from quorker_sim.world.units import MS

MERGED: Final = "a debounced job took over the arguments"
DUPLICATE: Final = "a job already had the unique key"


def _value(text: object) -> Text:
    """Return a part in which two sentences of the same sort may differ."""
    return tagged(Tag.VALUE, str(text))


def wall_words(wall_ms: int, form: str = "%H:%M:%S") -> str:
    return f"{datetime.fromtimestamp(wall_ms / 1000, UTC):{form}}"


def without_job(slots: Slots) -> str:
    """Tell why slots of a schedule get no job."""
    first, last = (_value(wall_words(slots.times_wt[at])) for at in (0, -1))
    count = len(slots.times_wt)
    which = fill("{} slots from {} to {}", count, first, last) if count > 1 else first
    why = fill("{} holds the unique key", job_id(slots.job)) if slots.job else slots.reason
    return fill(
        "The schedule {} makes no job for {}, because {}.", tagged(Tag.NAME, slots.schedule), which, why
    )


class TaskWords:
    """Follows the entries that `ledger` applies."""

    def __init__(self, facts: Facts, ledger: Ledger) -> None:
        self._facts = facts
        self._ledger = ledger
        self._without_job = Counter[str]()  # calls, by the reason

    def call_of(self, job: Job) -> str:
        """Return the call that has made a job of an App, between commas, or ""."""
        call = self._facts.task_calls.get(name_of(job.spec))
        return fill(", {},", _value(clipped(call))) if call else ""

    def slot_of(self, job: Job) -> str:
        """Return how a schedule of an App has made a job, or ""."""
        if not self._facts.has_app or (slot := slot_of(job)) is None:
            return ""
        name, wall_ms = slot
        return fill("is made by the schedule {} for {}", tagged(Tag.NAME, name), _value(wall_words(wall_ms)))

    def failure_of(self, changes: Changes, token: int) -> str:
        """Return the error of a failed attempt and what follows from it, or "" in a test case."""
        commands = (each.command for each in changes.commands if self._facts.is_deployment)
        failed = next(
            (each for each in commands if isinstance(each, c.FailJob) and each.token == token), None
        )
        job = next((each for each in changes.jobs if failed and each.id == failed.job_id), None)
        if failed is None or job is None:
            return ""
        error = fill(" with {}", tagged(Tag.NAME, failed.error_type))
        if job.state in ENDED:
            return Text(error, ", which its `Retry` excludes" if failed.final else ", and has no retry left")
        delay_ms = job.due_wt - self._ledger.store.wt
        when = fill("in {}", _value(format_duration(delay_ms * MS))) if delay_ms > 0 else "at once"
        return fill("{}, and retry {} is due {}", error, _value(job.failures), when)

    def why_ended(self, job: Job) -> str:
        """Return the store's reason for deleting or quarantining a job of a deployment, in
        brackets, or "". The sentence before has told why a job has failed."""
        cause = cause_of(job) if self._facts.is_deployment and job.state != FAILED else ""
        return fill(" ({})", cause) if cause else ""

    def further_calls(self, changes: Changes) -> Iterator[tuple[Job, str]]:
        """Yield each job of an App that takes a further call, and its words."""
        if not self._facts.has_app:
            return
        for _, command, value, refusal, _ in changes.commands:
            if not isinstance(command, c.EnqueueUnique) or refusal:
                continue
            for new, holder, existed in zip(command.jobs, *value, strict=True):
                if existed and (job := self._ledger.store.jobs.get(holder)):
                    call = _value(clipped(self._facts.task_calls.get(name_of(new), "a call")))
                    is_merged = new.start and new.start.debounce
                    words = (
                        "takes over {}, which is debounced"
                        if is_merged
                        else "has the unique key of {}, so that call makes no job"
                    )
                    self._without_job[MERGED if is_merged else DUPLICATE] += 1
                    yield job, fill(words, call)

    def calls_without_jobs(self) -> Iterator[str]:
        """Yield how many calls an existing job has taken."""
        for reason, count in self._without_job.items():
            yield f"{counted(count, 'call')} made no new job, because {reason}."
