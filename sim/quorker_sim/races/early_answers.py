"""Finds an answer that is sent before its transaction commits, so that a crash can undo it."""

from collections.abc import Collection
from itertools import product
from typing import Final

from quorker_sim.harness.summary import harmless
from quorker_sim.races.state import JOBS
from quorker_sim.races.tally import Finding, ReportLine
from quorker_sim.races.trials import Trial

EARLY_ANSWER: Final = "answer before commit"  # Users' `accept` lists contain these words.


def early_answer_of(alone: Trial, workers_on: Collection[str]) -> Finding | None:
    """Return a finding if a transaction is open while its own process answers. If a worker shares
    that process, the transaction may belong to a job."""
    [call] = alone.calls
    has_jobs = any(table.startswith(JOBS) for table in alone.changes)
    with_worker = workers_on if has_jobs else ()
    commits = (step for step in alone.steps if step.has_committed and step.process not in with_worker)
    for step, exchange in product(commits, call.exchanges):
        is_open = call.began_ns < step.began_ns <= exchange.answered_ns < step.at_ns
        if is_open and step.session[1].partition("#")[0] == exchange.server:
            line = harmless(step.line)
            place = f" at {line}" if line else ""
            effect = "the next request may miss the change, and a crash undoes it: commit before the response is sent"
            return Finding(
                topic=(call.name,),
                cause=(step.origin,),
                how=f"{call.name} gets its answer before {step.process} commits its transaction{place}",
                answers=[f"{call.name}: {call.answer}"],
                nearest="",
                differences={EARLY_ANSWER: effect},
                errors=[],
                story=[
                    ReportLine(call.name, harmless(f"is answered: {exchange}"), is_fault=True),
                    ReportLine(call.name, "COMMIT", line),
                ],
            )
    return None
