"""`quorker status` shows one member, its cluster, the stored jobs, and the problems that all
members report."""

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Final

from quorker.admin import reads
from quorker.admin.members import entries_behind, read_findings
from quorker.admin.reads import run
from quorker.admin.retries import retries_text, retry_groups
from quorker.admin.rows import QueueView
from quorker.admin.text import age_text
from quorker.cli.options import ClientOptions, client_program
from quorker.cli.output import Columns, print_fields, print_json, print_note, print_rows
from quorker.values.printable import printable
from quorker_core.errors import EXIT_NO_QUORUM, EXIT_OK, NotApplied
from quorker_core.member.findings import MEMBER_REJOINING, MEMBER_UNREACHABLE, NO_LEADER, Finding
from quorker_core.member.last_backup import LastBackup
from quorker_core.raft.messages import NOBODY
from quorker_core.version import NEWEST_LEVEL
from quorker_transport.connection import Status
from quorker_transport.network.reachability import out_of_reach
lazy from quorker.admin.search import untaken_tasks
lazy from quorker_core.member.restore import PLACEHOLDER_INDEX

QUEUES_SHOWN: Final = 100
COUNTS_SHOWN: Final = (
    *("enqueued", "scheduled", "processing", "awaiting"),
    *("failed", "quarantined", "succeeded", "deleted"),
)


QUEUE_COLUMNS: Final[Columns[QueueView]] = {
    "QUEUE": lambda row: row.name,
    "WAITING": lambda row: row.length,
    "OLDEST": lambda row: age_text(row.waiting_since_wt),
    "RUNNING": lambda row: row.fetched,
    "PAUSED": lambda row: f"yes: {row.reason}" if row.paused else "no",
}

status_program = client_program("status")


@status_program.default
async def status(*, client: ClientOptions = ClientOptions()) -> int:
    """Show the member that answers, its cluster, the stored jobs, and what needs attention.

    Exit code 4 means that this member knows no leader.
    """
    async with client.connect() as connection:
        _require_restored_state(await connection.status())
        counts = await run(connection, reads.statistics())
        stored = await run(connection, reads.state_counts())
        queues = (await run(connection, reads.queues(limit=QUEUES_SHOWN))).items
        untaken = {} if client.output == "table" else await run(connection, untaken_tasks())
        retries = retries_text(await run(connection, retry_groups())) if client.output == "table" else ""
        backup = await run(connection, reads.last_backup())
        findings = await read_findings(connection, client)
        found = await connection.status()
    if client.output != "table":
        document = {
            "member": asdict(found),
            "jobs": counts,
            "queues": [dict(row) for row in queues],
            "untaken_tasks": untaken,
            "stored_jobs": _counts_shown(stored),
            "last_backup": backup._asdict() if backup.made_wt else None,
            "findings": [asdict(each) for each in findings],
        }
        print_json(document, client.output)
    else:
        print_status(found, stored, queues, findings, backup, retries, counts["uncertain"])
    if counts["queues"] > QUEUES_SHOWN:
        print_note(
            f"{QUEUES_SHOWN} of {counts['queues']:,} queues are shown: `quorker queue ls` lists the others"
        )
    return EXIT_OK if found.leader != NOBODY else EXIT_NO_QUORUM


def _require_restored_state(found: Status) -> None:
    """Raise `NotApplied` with an explanation if the member was restored from a backup and has not
    received the jobs yet, because it cannot answer queries until then."""
    if found.node_id in found.learners and found.applied_index == PLACEHOLDER_INDEX:
        raise NotApplied(
            f"member {found.node_id} was restored and waits for the jobs, which member {min(found.members)} "
            "holds: start that member and a majority of all members"
        )


def jobs_text(stored: Mapping[str, int]) -> str:
    """Describe how many jobs are stored in each state, given the answer to `state_counts`."""
    return ", ".join(f"{count} {name}" for name, count in _counts_shown(stored).items() if count) or "none"


def uncertain_text(uncertain: int) -> str:
    """Return the remark that follows a count of finished jobs, or "" if the count is exact."""
    return f" (not exact: the member could not count up to {uncertain:,} finished jobs)" if uncertain else ""


def _counts_shown(stored: Mapping[str, int]) -> dict[str, int]:
    return {name: stored.get(name.capitalize(), 0) for name in COUNTS_SHOWN}


def raise_text(found: Status) -> str:
    """Describe when the leader will raise the cluster's format level, or what the upgrade waits
    for. Return "" if the cluster is at the newest level."""
    if found.raise_in_ms is not None:
        return found.raise_waits_for or f"in {found.raise_in_ms // 1000} s"
    supports = dict(found.supports).get(found.node_id, found.level)
    if found.node_id != found.leader:
        return "`quorker upgrade status` says when" if supports > found.level else ""
    return f"waits for node {found.node_id}, the leader" if 0 < supports < NEWEST_LEVEL else ""


def _spare_voters(found: Status, findings: Sequence[Finding]) -> int:
    """Return how many more voters may fail before the cluster stops."""
    if found.leader == NOBODY:
        return 0
    codes = (MEMBER_UNREACHABLE.code, MEMBER_REJOINING.code, NO_LEADER.code)
    out = {each.subject for each in findings if each.code in codes}
    return max(0, (len(found.members) - 1) // 2 - sum(str(node) in out for node in found.members))


def print_status(
    found: Status,
    stored: Mapping[str, int],
    queues: Sequence[QueueView],
    findings: Sequence[Finding],
    backup: LastBackup,
    retries: str = "",
    uncertain: int = 0,
) -> None:
    age_ms = found.leader_contact_age_ms
    spare = _spare_voters(found, findings)
    rejoining = (
        found.rejoining and f", rejoins without a vote: may have lost its {found.rejoining.replace('_', ' ')}"
    )
    received = "" if age_ms is None else f", heard {age_ms} ms ago"
    behind = "unknown without a leader" if found.lag is None else found.lag
    print_fields(
        {
            "member": f"{found.node_id} ({found.role}, term {found.term}){rejoining}"
            + (found.faulted and f", {found.faulted}"),
            "cluster": found.cluster_id + (found.cluster_identity and f", identity {found.cluster_identity}"),
            "version": found.version and f"{found.version}, level {found.level}",
            "machine": f"code {found.code_version}" if found.code_version else "",
            "upgrade": raise_text(found),
            "leader": "none known" if found.leader == NOBODY else f"{found.leader}{received}",
            "members": f"{', '.join(map(str, found.members))}: {len(found.members)} vote, {spare} may fail",
            "learners": ", ".join(map(str, found.learners)),
            "missing": out_of_reach(found),
            "log": f"applied {found.applied_index}, committed {found.commit_index}, last {found.last_index}, "
            f"behind by {behind}",
            "others": ", ".join(
                f"{node} behind by {'unknown' if lacks is None else lacks}"
                for node, lacks in entries_behind(found).items()
            ),
            "jobs": jobs_text(stored)
            + uncertain_text(uncertain)
            + ("" if found.leader else " (may be out of date)"),
            "retries": retries and f"{retries}: `quorker job retries` has their errors",
            "backup": f"{age_text(backup.made_wt)} ago" if backup.made_wt else "none recorded",
        }
    )
    if queues:
        print()
        print_rows("table", queues, QUEUE_COLUMNS)
    if findings:
        print()
    for finding in findings:
        print(printable(f"{finding.severity}: {finding}"))
