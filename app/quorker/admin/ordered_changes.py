"""Arranges a change of many jobs so that the jobs of an ordered key keep their order.

A search finds the newest jobs first, and many jobs are changed at a time. That would shuffle the
jobs of a key, because a restored or requeued job joins the end of its line. And deleting the first
job of a line would start the second one before that is deleted too.

Job ids sort in the order in which the jobs were enqueued. In this module, `keys` maps the ids of
ordered jobs to their keys.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import zip_longest

from quorker.admin import reads
from quorker.admin.changes import CANCEL, DELETE, JobVerb
from quorker.admin.rows import JobRow
from quorker.client.operations import Operation


def keys_of(rows: Iterable[JobRow]) -> dict[str, str]:
    """Return the key of each ordered job among these rows."""
    return {row.id: row.limit_key for row in rows if row.ordered}


def find_keys(ids: Iterable[str]) -> Operation[dict[str, str]]:
    """Return the key of each ordered job among these ids."""
    keys: dict[str, str] = {}
    for job_id in ids:
        if found := (yield from reads.find_job(job_id, "local")):
            keys |= keys_of([found])
    return keys


def rounds(verb: JobVerb, ids: Sequence[str], keys: Mapping[str, str]) -> list[list[str]]:
    """Split ids into rounds that must follow each other. The jobs of one round can be changed in
    any order."""
    lines: defaultdict[str, list[str]] = defaultdict(list)
    for job_id in sorted(keys.keys() & ids):
        lines[keys[job_id]].append(job_id)
    by_place = [[each for each in place if each] for place in zip_longest(*lines.values())]
    if verb in (DELETE, CANCEL):
        by_place = [[each for place in by_place[1:] for each in place], *by_place[:1]]
    return [*by_place, [each for each in ids if each not in keys]]
