"""Records in the audit trail what an app changes through its jobs, batches and schedules."""

from __future__ import annotations

from typing import TypeVar

from quorker.client.operations import Operation
from quorker.durable.scope import current_body
from quorker.values.checks import author_or_default

T = TypeVar("T")


def audited_by_app(change: Operation[T], what: str, path: str = "") -> Operation[T]:
    """Run a change that the code of an app requests, and record it as routine if its result is
    true. An error reaches the caller at once, and leaves no entry."""
    from quorker.admin import audit  # `import quorker` does not load the admin package

    result = yield from change
    if result and current_body.get() is None:  # A durable job has a step record of the change.
        yield from audit.write(author_or_default(None), what, path, routine=True)
    return result
