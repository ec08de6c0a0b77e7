"""Defines planted bugs that show only where features meet. Ordinary seeds must find them."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.debounce import merging as debounce
from quorker_core.jobs.history import recall
from quorker_core.jobs.levels import LEVEL_5
from quorker_core.jobs.operators import control
from quorker_core.jobs.options.tables import UniqueKeys
from quorker_core.jobs.records.jobs import Job
from quorker_core.jobs.records.sessions import Session
from quorker_core.jobs.steps import lifecycle as step_lifecycle
from quorker_core.jobs.tables import Tables
from quorker_core.jobs.tenants import lending
from quorker_sim.cases.case import Case
from quorker_sim.cases.expansion import FEATURES, expand
from quorker_sim.mutants.jobs import MODEL
from quorker_sim.mutants.mutant import always, around, bug, instead, keeping
from quorker_sim.oracles.general.calls import ACCOUNTED, IN_ORDER
from quorker_sim.oracles.general.drained import DRAINED
from quorker_sim.oracles.general.on_disk import SAME_ANSWERS
from quorker_sim.oracles.general.reloaded import CONTINUES


def features(seed: int) -> Case:
    return expand(seed, FEATURES)


def _lower_deliveries_on_a_copy(begin_run: Any, tables: Tables, session: Session, job: Job) -> Job:
    if job.is_woken:
        return replace(job, deliveries=job.deliveries - 1)
    begun: Job = begin_run(tables, session, job)
    return begun


COMBINATIONS: Final = (
    bug("woken-jobs-leave-the-quota-twice", "Each wake-up of a durable job lowers its tenant's count of waiting jobs.",
        around(step_lifecycle, "begin_run", _lower_deliveries_on_a_copy),
        oracles=("store invariant", "entries make sense"), budget=12, case=features, known="quorker 0.3.0"),
    bug("wake-ups-widen-the-quota", "A running store has a wider quota than one that is loaded from its snapshot.",
        keeping(step_lifecycle, "note_wake_up", "at_level", always(LEVEL_5)),
        oracles=(CONTINUES, "replicas are equal [C5]", "rules hold at once [F5]"), budget=100, case=features, known="quorker 0.3.0"),
    bug("debounced-calls-overtake", "A debounced call merges into a job that is ahead of earlier calls of its key.",
        instead(debounce, "would_overtake", always(answer=False)),
        oracles=(IN_ORDER, "in the order of its key [F3]", "one job per key", *MODEL), budget=20, case=features,
        known="quorker 0.3.0"),
    bug("places-are-lent-at-any-time", "A job starts in the place of a waiting job although it is not its turn.",
        instead(lending, "_is_ready", lambda tables, job, rules: job.state == "Enqueued"),
        oracles=("within its limit [J21]", IN_ORDER, *MODEL), budget=100, case=features),
    bug("edits-change-no-arguments", "An edit of a job is acknowledged, and the job runs with its former arguments.",
        instead(control, "replace_call", lambda tables, job, call: job),
        oracles=(ACCOUNTED, *MODEL), budget=12, case=features),
    bug("requeues-skip-the-history", "A requeue does not look for its job on disk.",
        instead(recall, "CHECKED_FIRST", recall.CHECKED_FIRST - {c.RequeueJob}),
        oracles=(SAME_ANSWERS,), budget=12, case=features),
    bug("signal-keys-never-expire", "The unique key of a signal stays forever.",
        around(UniqueKeys, "add", lambda add, keys, key, job_id, expires_lt:
            add(keys, key, job_id, 0 if key.startswith("quorker:signal:") else expires_lt)),
        oracles=(DRAINED,), budget=12, case=features),
)  # fmt: skip
