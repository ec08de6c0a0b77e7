"""The audit trail is bounded, and records changes also while the store is full."""

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.operators.audit import AUDIT_ENTRIES_MAX, AUDIT_KEPT_MS, AUDIT_KEY
from tests.support.store_and_model import Pair


def test_overfull_store_accepts_a_deletion_and_its_audit_entry():
    pair = Pair()
    (job_id,) = pair.jobs(1)
    pair.do(c.SetLimits((1, 1)))
    assert pair.do(c.AppendAudit("first")) is None
    assert pair.do(c.DeleteJob(job_id)) is True
    assert pair.do(c.AppendAudit("second")) is None
    assert pair.store.query("list_items", {"key": AUDIT_KEY}) == ["second", "first"]
    pair.model.compare(pair.store)


def test_oldest_entries_are_dropped():
    pair = Pair()
    pair.do(*[c.AppendAudit(str(number)) for number in range(AUDIT_ENTRIES_MAX + 2)])
    last = {"key": AUDIT_KEY, "first": AUDIT_ENTRIES_MAX - 1, "last": AUDIT_ENTRIES_MAX + 5}
    assert pair.store.query("list_range", last) == ["2"]
    assert pair.store.query("list_ttl", {"key": AUDIT_KEY}) == AUDIT_KEPT_MS


def test_level_4_refuses_the_append_audit_command():
    assert Pair(level=4).do(c.AppendAudit("text")) == "bad_command"


def test_routine_audit_entries_do_not_push_out_those_of_operators():
    pair = Pair()
    pair.do(c.AppendAudit("by an operator"), c.AppendAudit("by an app", routine=True))
    assert pair.store.query("list_items", {"key": AUDIT_KEY}) == ["by an operator"]
    pair.model.compare(pair.store)
