"""Plants bugs in the history, in backups and in the code of the App. Ordinary seeds of the profiles
`product`, `workflows` and `history` must find them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Final

from quorker_core.history.archive import Archive, Copy
from quorker_core.history.backups import HistoryCopy
from quorker_core.history.ranges import Ranges
from quorker_core.jobs.history import recall
from quorker_core.jobs.records.finished import Record
from quorker_core.member import changes
from quorker_sim.cases.case import Case
from quorker_sim.cases.expansion import HISTORY, PRODUCT, WORKFLOWS, expand
from quorker_sim.mutants.mutant import always, around, before, bug, instead

LOST: Final = "acknowledged is not lost [J1]"
KEPT: Final = "finished jobs are kept [D6]"
RECORDED: Final = "recorded steps stay [W1]"
UNDONE: Final = "undone before the end [W6]"
MISREAD: Final = (KEPT, "readers get what was stored", LOST)


def of_history(seed: int) -> Case:
    return expand(seed, HISTORY)


def of_workflows(seed: int) -> Case:
    return expand(seed, WORKFLOWS)


def of_product(seed: int) -> Case:
    return expand(seed, PRODUCT)


def _cover_before_writing(
    archive: Archive, records: Sequence[Record], removed: Sequence[int], covered: Ranges
) -> None:
    archive.covered = covered
    archive.database.write(records, removed, covered)


def _ignore_tombstones(store_copy: Any, archive: Archive, copy: Copy) -> None:
    store_copy(archive, copy._replace(records=[each for each in copy.records if not each.replaces]))


def _claim_everything(copy: Any, archive: Archive, wanted: Ranges) -> Any:
    return copy(archive, wanted)._replace(covered=wanted)


def _one_more_attempt(policy: Any, retry: Any) -> Any:
    return policy(replace(retry, max=retry.max + 1))


def _reverse_held(worker: Any) -> None:
    attributes: dict[str, Any] = worker.__dict__
    attributes["_backlog"].held.reverse()


def _forget_undos(run: Any) -> None:
    run.to_undo.clear()
    run.records = {place: record._replace(has_undo=False) for place, record in run.records.items()}


def _forget_the_policy(run: Any) -> None:
    run.code = run.code._replace(options=run.code.options._replace(children="cancel"))


async def _no_result(branch: Any, _call: Any, record: Any) -> None:
    branch.ended(record)


def _read_backwards(read: Any, records: list[Any], name: str, kind: Any) -> Any:
    return read(records[::-1], name, kind)


async def _do_nothing(*_: object, **_options: object) -> None: ...


# fmt: off
HISTORY_ON_DISK: Final = (
    bug("backup-loses-a-recalled-job", "A job that returns to memory during a backup is in neither of its parts.",
        instead(HistoryCopy, "watch", always(None)), oracles=(LOST,), case=of_history),
    bug("history-is-not-synced", "A snapshot replaces the log before the history is durable.",
        instead(Archive, "sync", always(None)), oracles=(KEPT,), budget=60, case=of_history),
    bug("history-counts-a-failed-write", "Records that could not be written count as stored.",
        instead(Archive, "_write", _cover_before_writing), oracles=MISREAD, budget=60, case=of_history),
    bug("history-ignores-tombstones", "The record of a job that has returned to memory stays on disk.",
        around(Archive, "store", _ignore_tombstones), oracles=MISREAD, case=of_history),
    bug("history-copy-claims-too-much", "A copy claims to have the records that its source lacks.",
        around(Archive, "copy", _claim_everything), oracles=(*MISREAD, "event budget"), case=of_history),
    bug("history-hides-damage", "A damaged record is skipped, and does not become a gap.",
        instead(Archive, "uncover", always(None)), oracles=MISREAD, case=of_history),
    bug("history-recalls-an-outdated-record", "A late recall brings back an earlier run of a job.",
        instead(recall, "_may_be_replaced", always(answer=False)), oracles=(KEPT,), budget=120, case=of_history),
    bug("commands-ignore-the-history", "A requeue does not look for its job on disk.",
        instead(recall, "CHECKED_FIRST", ()), oracles=(KEPT,), case=of_history),
)
OF_THE_APP: Final = (
    bug("app-child-forgets-its-tenant", "A job that another job enqueues does not inherit its tenant.",
        instead("quorker.job_maker", "in_job", always(answer=False)), oracles=("tasks get what was sent",), case=of_workflows),
    bug("app-retries-once-more", "A job gets one more attempt than its `Retry` allows.",
        around("quorker.retry.Retry", "policy", _one_more_attempt), oracles=("jobs end as declared",), case=of_product),
    bug("app-result-loses-its-type", "A result is returned as plain data instead of its annotated type.",
        instead("quorker.application.App", "read_result", lambda _app, _task, value: value),
        oracles=("readers get what was stored", "tasks get what was sent", RECORDED), case=of_product),
    bug("worker-ignores-timeouts", "A worker lets a task run beyond its timeout.",
        instead("quorker.worker.attempts", "timeout_seconds", always(None)), oracles=("workers keep their bounds",), case=of_product),
    bug("prefetched-jobs-return-reversed", "A worker returns the oldest of its held jobs first.",
        before("quorker.worker.worker.Worker", "_release_held", _reverse_held), oracles=("workers keep their bounds",),
        budget=80, case=of_history),
    bug("body-skips-its-undos", "A closing run ends without calling the undos.",
        before("quorker.durable.runner", "close", _forget_undos), oracles=(UNDONE,), case=of_workflows),
    bug("body-undoes-before-its-children-end", "A closing run does not deal with the children of its job.",
        instead("quorker.durable.closing", "_end_children", _do_nothing), oracles=(UNDONE,), budget=60, case=of_workflows),
    bug("body-always-cancels-its-children", "The option `children` has no effect.",
        before("quorker.durable.runner", "close", _forget_the_policy), oracles=(UNDONE,), budget=60, case=of_workflows),
    bug("body-ignores-its-deadline", "A job continues after its deadline.",
        instead("quorker.durable.runner", "watch_deadline", _do_nothing), oracles=(UNDONE,), budget=120, case=of_workflows),
    bug("undo-gets-no-result", "An undo gets None although its step has a result.",
        instead("quorker.durable.closing", "result_of", _no_result), oracles=(UNDONE,), case=of_workflows),
    bug("step-misses-its-cancel", "`is_cancelled` stays false in a step of a cancelled job.",
        instead("quorker.durable.run.BodyRun", "_poll", always(None)), oracles=("cancelled jobs stop [W5]",),
        budget=200, case=of_workflows),
    bug("readers-get-the-oldest-value", "`job.published` returns the first value instead of the newest.",
        around("quorker.jobs", "read_published", _read_backwards), oracles=(RECORDED,), budget=60, case=of_workflows),
    bug("replay-changes-the-winner", "Steps with keys end in another order in a replay.",
        instead("quorker.durable.key_order.KeyOrder", "wait_turn", _do_nothing), oracles=(RECORDED,),
        budget=40, case=of_workflows),
    bug("follower-drops-a-change-of-members", "A follower acknowledges a change that it has not passed on.",
        instead("quorker_transport.member.membership.Membership", "_pass_on", _do_nothing), oracles=("members change as asked",),
        budget=40, case=of_product),
    bug("removal-leaves-no-majority", "A healthy member can be removed while another one of three is down.",
        instead(changes, "_has_majority", always(answer=True)), oracles=("members change as asked",), budget=40,
        case=of_product),
)
# fmt: on
