"""Declares the commands that take and release a lock."""

from quorker_core.jobs.commands.bounds import Duration, Flag, Key, Token
from quorker_core.jobs.commands.declaration import Command, Urgency, declare


@declare(77, makes_tokens=True)
class AcquireLock(Command):
    """Take a lock, or wait for it. Return ("granted", token) or ("waiting", ticket).

    The lock is held for at most `ttl_ms`, or until the session ends if `ttl_ms` is 0. A waiter gets
    a "lock" notice (resource, token, ticket) when the lock is granted. A lock is never re-entrant.
    """

    resource: Key
    ttl_ms: Duration = 0
    wait: Flag = False


@declare(78, urgency=Urgency.REPORT)
class ReleaseLock(Command):
    """Release a lock by its token, or stop waiting for it by ticket. If the waiter with that ticket
    has got the lock meanwhile, the lock is released."""

    resource: Key
    token: Token
