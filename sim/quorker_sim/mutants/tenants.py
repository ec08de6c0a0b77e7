"""Defines planted bugs in the turns of tenants, ordered keys, debounce and rules at run time."""

from __future__ import annotations

from typing import Final

from quorker_core.jobs.debounce import merging as debounce
from quorker_core.jobs.options import enqueue
from quorker_core.jobs.tenants import ordered_keys, turns
from quorker_core.jobs.tenants.counts import Tenant
from quorker_core.jobs.tenants.limiters import Limiters
from quorker_core.jobs.tenants.turns import Turns
from quorker_sim.cases.case import Case
from quorker_sim.cases.expansion import TENANTS, expand_plain
from quorker_sim.cases.expansion_clients import after_warm_up
from quorker_sim.mutants.jobs import MODEL
from quorker_sim.mutants.mutant import always, around, bug, instead

IDLE: Final = "no slot idles for fairness [F2]"


def with_tenants(seed: int) -> Case:
    return after_warm_up(expand_plain(seed, TENANTS))


FAIRNESS: Final = (
    bug("turns-are-not-counted", "A tenant that starts a job keeps its turn.",
        instead(Turns, "serve_first", always(None)),
        oracles=("tenants take turns [F1]",), budget=40, case=with_tenants),
    bug("weights-are-ignored", "A tenant's weight gives it no larger share of the slots.",
        around(turns, "rank_of", lambda rank, party, urgency, position, served, share:
            rank(party, urgency, position, served, share._replace(weight=1))),
        oracles=("tenants take turns [F1]",), budget=40, case=with_tenants),
    bug("weights-are-limits", "A tenant runs no more jobs than its weight, although slots are free.",
        instead(Tenant, "is_blocked", property(lambda tenant:
            tenant.running >= (tenant.rule.concurrency or tenant.rule.weight or 1))),
        oracles=(IDLE, *MODEL), budget=25, case=with_tenants),
    bug("retries-lose-their-place", "An ordered job leaves its line while it waits for a retry.",
        around(ordered_keys, "keeps_place", lambda keeps, rules, state: state != "Scheduled" and keeps(rules, state)),
        oracles=("in the order of its key [F3]", *MODEL), budget=40, case=with_tenants),
    bug("debounce-keeps-the-first-arguments", "A debounced enqueue only delays the waiting job.",
        instead(debounce, "replace_call", lambda tables, job, call: job),
        oracles=("newest arguments run [F4]",), budget=25, case=with_tenants),
    bug("rules-miss-the-backlog", "A limit key that has jobs keeps its former rule.",
        instead(Limiters, "set_rule", always(None)),
        oracles=("rules hold at once [F5]", IDLE, "store invariant", *MODEL), budget=80, case=with_tenants),
    bug("quotas-are-ignored", "A tenant gets new jobs beyond its quota.",
        instead(enqueue, "check_quotas", always(None)), oracles=MODEL, budget=40, case=with_tenants),
)  # fmt: skip
