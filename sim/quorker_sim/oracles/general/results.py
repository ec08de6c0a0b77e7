"""Checks that the stored results of Celery and Dramatiq stay for as long as their writers asked.

From level 10 on, a result may leave early only if results filled more than half of the store, no
older result stays, and the operator gets a finding.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.storage_api.keyed import EVICTABLE_FIELD
from quorker_core.jobs.storage_api.table import EXPIRY_BYTES
from quorker_core.jobs.store import JobStore
from quorker_core.member.store_health import store_findings
from quorker_sim.oracles.general.calls import Accepted
from quorker_sim.stories.events import LOG
from quorker_sim.world.violation import Violation

KEPT: Final = "results stay"
FIRST_LEVEL: Final = 10


class Written(NamedTuple):
    """Says when a result was acknowledged, and until when it should stay, in log time."""

    stored_lt: int
    expires_lt: int


class Results:
    """Follows the results that the log has acknowledged. `store` must have applied each log entry
    before the entry is passed to this class."""

    def __init__(self, store: JobStore, note: Callable[[str], None]) -> None:
        self._store = store
        self._note = note
        self._marked: set[str] = set()  # the keys of all hashes that may be results
        self._written: dict[str, Written] = {}  # the results that no later command has named
        self._filled_half = False  # before this entry

    def on_entry(self, accepted: Accepted) -> None:
        store = self._store
        calls = [call for command, _ in accepted for call in _calls_in(command)]
        for call in calls:
            self._written.pop(getattr(call, "key", ""), None)
            if isinstance(call, c.SetRangeInHash) and EVICTABLE_FIELD in dict(call.fields):
                self._marked.add(call.key)
        if not self._marked:
            return
        # These commands may change the share of the results before another one of the entry evicts.
        may_fill_half = len(accepted) > 1 and any(isinstance(each, _CHANGE_SHARE) for each in calls)
        gone = [key for key in self._written if not store.query("hash_entries", {"key": key})]
        for key, result in [(key, self._written.pop(key)) for key in gone]:
            if result.expires_lt > store.lt and store.level >= FIRST_LEVEL:
                self._check_eviction(key, result, filled_half=self._filled_half or may_fill_half)
        if len(accepted) == 1:
            self._note_result(calls)
        hashes = store.collections.hashes
        size = sum(hashes.bytes_of(key) + EXPIRY_BYTES for key in self._marked if key in hashes)
        self._filled_half = 2 * size > store.limits.max_state_bytes

    def _note_result(self, calls: list[object]) -> None:
        match calls:
            case [c.SetRangeInHash(key, fields), c.ExpireHash(expiring, ms)] if expiring == key:
                if dict(fields).get(EVICTABLE_FIELD) == str(ms):
                    self._written[key] = Written(self._store.lt, self._store.lt + ms)
            case _:
                pass

    def _check_eviction(self, key: str, result: Written, *, filled_half: bool) -> None:
        store = self._store
        self._note("result evicted")
        older = [other for other, its in self._written.items() if its.stored_lt < result.stored_lt]
        if not filled_half:
            problem = "although results fill at most half of the store"
        elif older:
            problem = f"but keeps the older result {older[0]!r}"
        elif all(each.code != "results_evicted" for each in store_findings(store, store.wt)):
            problem = "without a finding"
        else:
            return
        detail = f"the store drops the result {key!r} before its expiry, {problem}"
        raise Violation(KEPT, detail, blames=LOG, entry=store.applied_index)


_CHANGE_SHARE: Final = c.SetLimits | c.SetRangeInHash


def _calls_in(command: c.Command) -> Iterator[object]:
    if isinstance(command, c.Transaction):
        yield from command.preconditions
        yield from command.ops
    else:
        yield command
