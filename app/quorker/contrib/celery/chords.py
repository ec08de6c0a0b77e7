"""Collects the outcomes of the parts of a chord, and sends its callback after the last one.

Celery's own implementation for key-value stores reads the chord's whole header (the list of its
parts) after each part, so a chord of a thousand parts would take minutes.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because kombu and Celery have no type annotations.

from itertools import batched, count
from typing import Final

import celery.canvas  # type: ignore[import-untyped]
import celery.exceptions  # type: ignore[import-untyped]
import celery.result  # type: ignore[import-untyped]
from celery.states import EXCEPTION_STATES, PROPAGATE_STATES  # type: ignore[import-untyped]

from quorker.contrib.broker.client import ClusterClient
from quorker.contrib.broker.messages import shortened, whole_ms
from quorker.contrib.celery import Untyped
from quorker_core.errors import Rejected
from quorker_core.jobs.commands.catalogue import (
    AddToSet,
    ExpireHash,
    ExpireSet,
    IncrementCounter,
    RemoveHash,
    RemoveSet,
    SetHolds,
    SetRangeInHash,
    Transaction,
)
from quorker_transport.loggers import get_logger

log = get_logger("quorker.broker")
_canvas: Untyped = celery.canvas
_errors: Untyped = celery.exceptions
_results: Untyped = celery.result

WEEK_MS: Final = 7 * 24 * 3600 * 1000  # Chords without an expiry are kept this long.
ROWS_MAX: Final = 500  # One query or transaction handles at most this many parts.
LAST_POSITION: Final = 1e15  # A part without a position in the header comes last.


class Chord:
    """Tracks one chord in the store.

    The parts of a chord are the tasks in its header. Three records are stored under the chord's
    key. A set holds the finished parts in the order of the header. A counter holds the number of
    finished parts, minus the number of calls of `add_part`. A hash holds the chord's `size`, and
    whether it is `over`.
    """

    def __init__(self, backend: Untyped, group_id: str) -> None:
        self._backend = backend
        self._client: ClusterClient = backend.client
        self._group_id = group_id
        self._key = shortened(backend.get_key_for_chord(group_id))
        self._expires_ms = whole_ms("result_expires", (backend.chord_expires or 0) * 1000) or WEEK_MS

    def begin(self, results: Untyped) -> None:
        """Delete the records of an earlier run, because a chord on which `freeze()` was called has
        the same id in every run. If the chord's header contains groups, save the header, so that
        the callback can get the groups' results as nested lists."""
        key = self._key
        if self._client.query("set_count", key=key):
            number = self._client.query("counter", key=key)
            self._client.submit(
                Transaction((), (RemoveSet(key), RemoveHash(key), IncrementCounter(key, -number)))
            )
        # Do not inspect a header that is a generator, because that would delay sending its first
        # tasks.
        is_generated = type(results) not in (list, tuple)
        if not is_generated and any(isinstance(each, _results.GroupResult) for each in results):
            self._backend.app.GroupResult(self._group_id, results).save(backend=self._backend)
            self._backend.expire(self._backend.get_key_for_group(self._group_id), self._expires_ms / 1000)

    def set_size(self, size: int) -> None:
        """Store the number of parts. Celery calls this before it sends the last part."""
        self._set_field("size", str(size))

    def add_part(self) -> None:
        """Make the chord wait for one more task. Only a running task of the chord may call this."""
        self._client.submit_patiently(IncrementCounter(self._key, -1, self._expires_ms))

    def finish_part(self, request: Untyped, state: str, result: Untyped) -> None:
        """Count a finished part once, and send the callback after the last part. If a worker dies
        before it has sent the callback, the next run of that part sends it."""
        finished = self._count(request, state, result)
        if self._read_field("size") != str(finished):
            return
        keys = {part: self._key_of(part) for part in self._parts()}
        outcomes = dict(zip(keys, self._backend.mget([*keys.values()]), strict=True))
        # Check `over` after reading the outcomes. Another process may have sent the callback and
        # removed the outcomes meanwhile.
        if self._read_field("over") is not None:
            return
        self._call_back(_canvas.maybe_signature(request.chord, app=self._backend.app), outcomes)
        self._set_field("over", "")
        for removals in batched(map(RemoveHash, keys.values()), ROWS_MAX, strict=False):
            self._client.submit(Transaction((), removals))

    def _read_field(self, name: str) -> str | None:
        value: str | None = self._client.query("hash_value", key=self._key, field=name)
        return value

    def _set_field(self, name: str, value: str) -> None:
        calls = SetRangeInHash(self._key, ((name, value),)), ExpireHash(self._key, self._expires_ms)
        self._client.submit_repeatable(Transaction((), calls))

    def _key_of(self, part: str) -> str:
        """Return the key of a part's outcome. The part's own result may be ignored or expire
        sooner."""
        return shortened(f"{self._key}.{part}")

    def _count(self, request: Untyped, state: str, result: Untyped) -> int:
        backend = self._backend
        key = self._key
        expires_ms = self._expires_ms
        own_key = self._key_of(request.id)
        outcome = backend.encode([state, backend.encode_result(result, state)])
        position = LAST_POSITION if request.group_index is None else float(request.group_index)
        calls = (
            SetRangeInHash(own_key, tuple(backend.outcome_fields(own_key, outcome, expires_ms).items())),
            ExpireHash(own_key, expires_ms),
            AddToSet(key, request.id, position),
            ExpireSet(key, expires_ms),
            ExpireHash(key, expires_ms),
            IncrementCounter(key, 1, expires_ms),
        )
        try:
            values = self._client.submit_repeatable(Transaction((SetHolds(key, request.id, False),), calls))
        except Rejected as refused:
            if refused.reason != "precondition_failed":
                raise
            return int(self._client.query("counter", key=key))
        return int(values[-1])

    def _parts(self) -> list[str]:
        found: list[str] = []
        for first in count(0, ROWS_MAX):
            found += self._client.query("set_range", key=self._key, first=first, last=first + ROWS_MAX - 1)
            if len(found) < first + ROWS_MAX:
                break
        return found

    def _call_back(self, callback: Untyped, outcomes: dict[str, Untyped]) -> None:
        """Send the callback with the results of all parts, or fail it as Celery does."""
        try:
            callback.delay(self._results(outcomes))
        except Exception as error:  # A part failed, its result is unreadable, or sending failed.
            log.exception("chord %s failed", self._group_id)
            failed = error if isinstance(error, _errors.ChordError) else _errors.ChordError(repr(error))
            self._backend.chord_error_from_stack(callback, failed)

    def _results(self, outcomes: dict[str, Untyped]) -> list[Untyped]:
        """Return the results of all parts. Raises `ChordError` for the first part that failed."""
        backend = self._backend
        flat = [self._result(part, *backend.decode(each)) for part, each in outcomes.items()]
        nested = _results.GroupResult.restore(self._group_id, backend=backend, app=backend.app)
        if nested is None:
            return flat
        with _results.allow_join_result():
            joined: list[Untyped] = nested.join_native(timeout=backend.app.conf.result_chord_join_timeout)
        nested.delete(backend)
        return joined

    def _result(self, part: str, state: str, value: Untyped) -> Untyped:
        if state not in EXCEPTION_STATES:
            return value
        error = self._backend.exception_to_python(value)
        if state in PROPAGATE_STATES:
            # This is the wording of Celery, which applications parse.
            raise _errors.ChordError(f"Dependency {part} raised {error!r}") from error
        return error
