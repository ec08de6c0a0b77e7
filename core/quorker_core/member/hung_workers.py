"""Defines what a lease keeper sends for a worker that cannot renew its lease, and how a member
recognizes that worker (decision 69). The commands are ordinary ones, so they need no new level.

1. Any group of commands renews its session. The keeper uses a sequence number that the worker never
   uses, so the store renews the session and refuses the command as stale.
2. That group also resumes the session, so the next group suspends it. Jobs are granted only at the
   end of a log entry, so the worker gets none if both groups share an entry.
3. A hash that expires with the lease tells this suspension from that of a disconnected worker. It
   has its own group, because an overloaded leader or a full disk accepts only the first two.
"""

from collections.abc import Iterator
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_group
from quorker_core.jobs.tables import Tables
from quorker_core.member.findings import WORKER_HUNG, Finding

KEEPER_SEQUENCE: Final = 0
_KEY: Final = "quorker:hung:{}"
_SECONDS: Final = "seconds"


def keeper_groups(session_id: int, ttl_ms: int, silent_ms: int, nonce: int) -> tuple[bytes, ...]:
    """Return the groups of one renewal, to be sent together. The worker's own last renewal is
    `silent_ms` old. The reply to the suspension has the session 0 and the number `nonce`."""
    key = _KEY.format(session_id)
    mark = c.SetRangeInHash(key, ((_SECONDS, str(silent_ms // 1000)),)), c.ExpireHash(key, ttl_ms)
    return (
        encode_group(session_id, 0, [(KEEPER_SEQUENCE, c.encode(c.KeepAlive()))]),
        encode_group(0, 0, [(nonce, c.encode(c.SuspendSessions((session_id,))))]),
        encode_group(0, 0, [(nonce + 1, c.encode(c.Transaction((), mark)))]),
    )


def hung_worker_findings(tables: Tables) -> Iterator[Finding]:
    """Yield a finding for each worker whose lease only its keeper renews. Such a session has no
    slots: it is suspended, or it was already paused or shutting down."""
    for session in tables.sessions.values():
        if not session.slots and (
            seconds := tables.collections.hashes.field(_KEY.format(session.id), _SECONDS)
        ):
            summary = (
                f"worker {session.name} has not responded for {seconds:.12} s, so it gets no new jobs, "
                f"but still holds {len(session.leases):,}"
            )
            yield WORKER_HUNG.found(summary, session.name)
