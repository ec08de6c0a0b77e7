"""Makes the rows with which a run answers questions about its jobs and their leases."""

from typing import Any

from quorker_core.errors import InvalidInput
from quorker_sim.cluster.stories.accounts import Accounts
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import ledger_of
from quorker_sim.cluster.stories.job_table import worst_first
from quorker_sim.stories.story import Story
from quorker_sim.stories.words import shortened
from quorker_sim.world.units import MS


def accounts_of(story: Story) -> Accounts:
    if (ledger := ledger_of(story)) is None:
        raise InvalidInput("only a scenario has a table of jobs: ask your own cluster about its jobs")
    return Accounts(story, ledger)


def timed_periods(story: Story) -> dict[int, tuple[int, int, int, str]]:
    """Return the start, end, client and subject of each lease with a `ttl`, by token."""
    ledger = ledger_of(story)
    assert ledger is not None
    probes = story.facts.probe_jobs
    return {
        each.token: (
            each.from_ns,
            each.to_ns or story.events[-1].at_ns,
            ledger.worker(each.session),
            each.what,
        )
        for each in ledger.leases.values()
        if each.is_timed and each.subject not in probes
    }


def job_rows(accounts: Accounts) -> list[dict[str, Any]]:
    story = accounts.story
    return [
        {
            "job": job.id,
            "story_job": f"job {job.name}",
            "task": job.spec.task,
            **facts_of(story).arguments_in(job.spec.args),
            "tenant": job.tenant,
            "priority": job.spec.priority,
            "call": job.call,
            "called_ms": None if job.call is None else job.called_ns / MS,
            "outcome": None if job.call is None else story.calls[job.call].outcome,
            "due_ms": None if job.due_ns is None else job.due_ns / MS,
            "runs": len(job.starts_ns),
            "starts_ms": [at_ns / MS for at_ns in job.starts_ns],
            "workers": [*job.workers],
            "reasons": [*job.reasons],
            "wait_ms": None if job.wait_ns is None else job.wait_ns / MS,
            "state": job.state,
            "cause": story.names.renamed(job.cause),
            "ended_ms": None if job.ended_ns is None else job.ended_ns / MS,
            "latency_ms": None if job.ended_ns is None else (job.ended_ns - job.called_ns) / MS,
        }
        for job in accounts.jobs
    ]


def account_rows(accounts: Accounts, job: str | None) -> list[dict[str, Any]]:
    named = [each for each in accounts.jobs if job in (None, each.id, each.name, f"job {each.name}")]
    if not named:
        names = shortened([each.name for each in accounts.jobs]) or "none, so add an `enqueue` to `[[ops]]`"
        raise InvalidInput(f"this run has no job{'' if job is None else f' {job!r}'}; its jobs: {names}")
    record = worst_first(named)[0]
    return [
        {
            "story_job": f"job {record.name}",
            "kind": part.kind,
            "from_ms": part.from_ns / MS,
            "to_ms": part.to_ns / MS,
            "text": accounts.written(part.words),
        }
        for part in accounts.parts_of(record)
    ]
