"""Implements Celery's result backend for `quorker://`. Results are hashes that expire."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false
# These checks are off because kombu and Celery have no type annotations.

import json
from collections.abc import Generator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from inspect import getmembers, isfunction
from secrets import token_hex
from typing import Final

from quorker.contrib.broker.client import ClusterClient, client_of, patiently, read_urls, without_secret
from quorker.contrib.broker.messages import shortened, whole_ms
from quorker.contrib.broker.parts import TEXT_CHARS_MAX, Parts, read_parts, store_parts
from quorker.contrib.broker.results import BYTES_AS_TEXT, VALUE, Stored, read_values, store_value
from quorker_core.errors import NotApplied, Unknown
from quorker_core.jobs.commands import bounds
from quorker_core.jobs.commands.catalogue import ExpireHash, PersistHash, RemoveHash, Transaction
from quorker_core.optional import installed_by
from quorker_transport.assumptions import assumption
from quorker_transport.loggers import get_logger

with installed_by("quorker[celery]"):
    import celery.backends.asynchronous  # type: ignore[import-untyped]
    import celery.backends.base  # type: ignore[import-untyped]
    import kombu.exceptions
    from celery.states import FAILURE, READY_STATES  # type: ignore[import-untyped]

    from quorker.contrib.celery import Untyped, running_tasks
    from quorker.contrib.celery.chords import Chord
    from quorker.contrib.celery.options import check_backend_settings, refuse_pools
    from quorker.contrib.celery.results import ResultConsumer

log = get_logger("quorker.broker")
_base: Untyped = celery.backends.base
_asynchronous: Untyped = celery.backends.asynchronous
_errors: Untyped = kombu.exceptions

WHOLE: Final = "whole"
"""This field of a stored result refers to the parts that have the whole result. The field `value`
then lacks what Celery has added."""
ADDED_BY_CELERY: Final[dict[str, object]] = {"children": [], "args": None, "kwargs": None}
_presumed_new: Final = ContextVar("the key of a result that is presumed not to exist", default="")


class _MayExist(Exception):
    """A result was not stored, because its task may have a state already."""


@contextmanager
def _presuming_new(key: str) -> Generator[None]:
    with _presumed_new.set(key):
        yield


class ResultBackend(_base.BaseKeyValueStoreBackend, _asynchronous.AsyncBackendMixin):  # type: ignore[misc]
    key_t = str
    supports_autoexpire = True
    supports_native_join = True
    _last_stored = ""  # the id of a task

    def __init__(self, *args: Untyped, url: str = "", **kwargs: object) -> None:
        super().__init__(*args, url=url, **kwargs)
        self._settings = read_urls(url.split(";"))
        running_tasks.make_patient()
        check_backend_settings(self.app.conf, self._settings)
        _celery_passes_states()
        if hasattr(self, "_pending_results") and hasattr(self, "_pending_messages"):
            self.result_consumer = ResultConsumer(
                self, self.app, self.accept, self._pending_results, self._pending_messages
            )
        else:
            _celery_lists_pending_results()
            for name, method in getmembers(_base.SyncBackendMixin, isfunction):  # These methods poll.
                setattr(self, name, partial(method, self))

    @property
    def client(self) -> ClusterClient:
        refuse_pools()
        return client_of(self._settings)

    def as_uri(self, include_password: bool = False) -> str:
        return without_secret(self.url)

    def __reduce__(self, args: Untyped = (), kwargs: Untyped = None) -> Untyped:
        """Pickle the backend with its URL, because a pickled `AsyncResult` includes its backend."""
        return super().__reduce__(args, {**(kwargs or {}), "expires": self.expires, "url": self.url})

    def exception_safe_to_retry(self, exc: BaseException) -> bool:
        return isinstance(exc, NotApplied | Unknown)

    def store_result(self, task_id: str, *args: Untyped, **kwargs: Untyped) -> Untyped:
        """Store a state. The worker's main process calls this too, outside of any task.

        Celery reads the old state first, so that it never overwrites a success. Most tasks have no
        old state. So the first try skips that read, and writes only if there is none.
        """
        store = partial(super().store_result, task_id, *args, **kwargs)
        is_known, self._last_stored = task_id == self._last_stored, task_id
        with patiently():
            if not is_known:
                with suppress(_MayExist), _presuming_new(self.get_key_for_task(task_id)):
                    return store()
            return store()

    # ------------------------------------------------------------------ keys and values

    def payload_of(self, stored: Stored | None) -> str | bytes | None:
        """Return a stored result as its serializer wrote it: bytes for pickle, text for JSON."""
        text = None if stored is None else self._whole_text(stored) or stored.get(VALUE)
        return text.encode(BYTES_AS_TEXT) if text is not None and self.content_encoding == "binary" else text

    def _whole_text(self, stored: Stored) -> str | None:
        if (whole := stored.get(WHOLE)) is None:
            return None
        parts = Parts(*json.loads(whole))
        if (text := read_parts(self.client, parts)) is None:
            log.warning("a part of %s has expired or was evicted", parts.key)
        return text

    def get(self, key: str) -> str | bytes | None:
        if key == _presumed_new.get():
            return None
        return self.payload_of(self.client.query("hash_entries", key=shortened(key)))

    def mget(self, keys: Sequence[str]) -> list[str | bytes | None]:
        found = self.client.call(partial(read_values, self.client, keys))
        return [self.payload_of(each) for each in found]

    def set(self, key: str, value: str | bytes) -> None:
        self._set_with_state(key, value, "")

    def text_of(self, value: str | bytes) -> str:
        """Return a serialized result as text for the store. Raises `EncodeError` if it is too
        long."""
        text = _as_text(value)
        if len(text) > bounds.WIDE_VALUE_MAX:
            raise _errors.EncodeError(
                f"the result has {len(text)} characters, at most {bounds.WIDE_VALUE_MAX}: store it elsewhere and "
                "return its key"
            )
        return text

    def _set_with_state(self, key: str, value: str | bytes, state: str) -> None:
        """Store a task's result with its state, or a saved group, which a full store never
        evicts."""
        is_group = key.startswith(self.group_keyprefix)
        ttl_ms = _ttl_ms(self.expires)
        evictable = bool(state) and not is_group
        text = _as_text(value)
        fields = {VALUE: text, "state": str(state)}
        is_new = key == _presumed_new.get()
        if len(text) > bounds.WIDE_VALUE_MAX:
            if is_new:  # A refused write would leave its parts behind.
                raise _MayExist
            if is_group:
                fields[VALUE] = ""
            elif state:
                fields[VALUE] = self._own_result(value)
            else:
                fields[VALUE] = self.text_of(value)
            if len(text) <= TEXT_CHARS_MAX or is_group or running_tasks.collects_results():
                fields |= self._in_parts(key, text, ttl_ms, evictable=evictable)
            else:
                log.warning("%s is stored without its subtasks, which take %d characters", key, len(text))
        if state not in READY_STATES:
            # Change this field with each progress update, so that a waiting caller notices the
            # update.
            fields["version"] = token_hex(4)
        if not store_value(self.client, key, fields, ttl_ms, evictable=evictable, only_if_new=is_new):
            raise _MayExist

    def _own_result(self, value: str | bytes) -> str:
        """Return a serialized result without what Celery has added to it."""
        own = self.decode(value) | ADDED_BY_CELERY
        if running_tasks.collects_results():
            error = _errors.DecodeError("the results of this group were evicted, or need a newer quorker")
            own |= {"status": FAILURE, "result": self.prepare_exception(error)}
        return self.text_of(self.encode(own))

    def outcome_fields(self, key: str, value: str | bytes, ttl_ms: int) -> Stored:
        """Return the hash for the serialized outcome of a chord's part."""
        if len(value) > bounds.WIDE_VALUE_MAX and running_tasks.collects_results():
            return {VALUE: "", **self._in_parts(key, _as_text(value), ttl_ms, evictable=False)}
        return {VALUE: self.text_of(value)}

    def _in_parts(self, key: str, text: str, ttl_ms: int | None, *, evictable: bool) -> dict[str, str]:
        if len(text) > TEXT_CHARS_MAX:
            raise _errors.EncodeError(
                f"the group has {len(text)} characters, at most {TEXT_CHARS_MAX}: split it"
            )
        return {WHOLE: json.dumps(store_parts(self.client, key, text, ttl_ms, evictable=evictable))}

    def _keys_with_parts(self, key: str) -> list[str]:
        whole = self.client.query("hash_value", key=shortened(key), field=WHOLE)
        return [shortened(key), *(Parts(*json.loads(whole)).keys if whole else ())]

    def delete(self, key: str) -> None:
        self.client.submit(Transaction((), tuple(map(RemoveHash, self._keys_with_parts(key)))))

    def expire(self, key: str, value: float | None) -> None:
        keys = self._keys_with_parts(key)
        ttl_ms = _ttl_ms(value)
        calls = [PersistHash(each) if ttl_ms is None else ExpireHash(each, ttl_ms) for each in keys]
        self.client.submit(Transaction((), tuple(calls)))

    # ------------------------------------------------------------------ chords

    def apply_chord(self, header_result_args: Untyped, body: Untyped, **kwargs: object) -> None:
        group_id, results = header_result_args
        Chord(self, group_id).begin(results)

    def set_chord_size(self, group_id: str, chord_size: int) -> None:
        Chord(self, group_id).set_size(chord_size)

    def add_to_chord(self, chord_id: str, result: Untyped) -> None:
        Chord(self, chord_id).add_part()

    def on_chord_part_return(self, request: Untyped, state: str, result: Untyped, **kwargs: object) -> None:
        if request.group and request.id:
            with patiently():
                Chord(self, request.group).finish_part(request, state, result)


@assumption(
    "Celery's _set_with_state",
    otherwise="a full store evicts no results, and those of very large groups cannot be stored",
)
def _celery_passes_states() -> bool:
    return hasattr(_base.BaseKeyValueStoreBackend, "_set_with_state")


@assumption(
    "Celery's _pending_results and _pending_messages",
    otherwise="get() polls for results, and on_message and then() do not work",
)
def _celery_lists_pending_results() -> bool:
    return {"_pending_results", "_pending_messages"} <= {*_base.Backend.__init__.__code__.co_names}


def _as_text(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode(BYTES_AS_TEXT)


def _ttl_ms(seconds: float | None) -> int | None:
    return whole_ms("result_expires", seconds * 1000) if seconds else None
