"""Enqueues jobs with tenants, ordered keys and debounce, and changes their rules meanwhile."""

from __future__ import annotations

from functools import partial
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_sim.cases.case import Op
from quorker_sim.clients.requests import Made, Requests
from quorker_sim.world.randomness import Stream

TENANTS: Final = ("a", "a", "b", "c")
LIMITS: Final = ("shared", "shared/pool", "shared/rate", "own", "own/a", "order")


class TenantRequests(Requests):
    """Performs the operations that need tenants and rules, which all clients share."""

    def tenant(self, op: Op) -> None:
        """Enqueue a backlog of one tenant and one job of any tenant, with one kind of rules."""
        draw = self.draw(op, "tenant")
        tenants = [*[draw.choice(TENANTS)] * draw.between(1, 5), draw.choice(TENANTS)]
        kind, number = draw.below(len(_start_rules(""))), draw.below(1 << 12) | 1
        self.enqueue(*[self._job(number, _start_rules(name)[kind]) for name in tenants])

    def ordered(self, op: Op) -> None:
        """Enqueue jobs of one ordered key, with any queues, priorities and delays."""
        draw = self.draw(op, "ordered")
        rules = c.StartRules(f"order/{draw.below(3)}", tenant=draw.choice(("", *TENANTS)))
        rules = rules._replace(ordered="hold" if draw.chance(500_000) else "continue")
        made = [self._job(draw.below(1 << 12) | 1, rules) for _ in range(draw.between(2, 3))]
        if draw.chance(200_000):
            made[1] = made[1][0]._replace(parent_id="#0"), made[1][1]
        self.enqueue(*made)

    def debounce(self, op: Op) -> None:
        """Enqueue a debounced job three times, with short pauses."""
        draw = self.draw(op, "debounce")
        rules = c.StartRules(
            tenant=draw.choice(("", "a")), debounce=True, debounce_max_ms=draw.choice((0, 100))
        )
        wait_ms, pause_ms = draw.choice((0, 30, 80)), draw.choice((1, 40))
        for position in range(3):
            self.client.later(position * pause_ms, partial(self._enqueue_debounced, rules, wait_ms))

    def _enqueue_debounced(self, rules: c.StartRules, wait_ms: int) -> None:
        job, order = self._job(1, rules)
        order.shared = True
        self.enqueue((job._replace(unique_key="debounced", unique_ms=UNTIL_START, delay_ms=wait_ms), order))

    def set_rule(self, op: Op) -> None:
        """Change a rule, and reset it after a while."""
        draw = self.draw(op, "set rule")
        command = _rule(draw)
        self.submit(command)
        reset = c.SetRule(command.kind, command.name, reset=True)
        self.client.later(draw.between(50, 800), partial(self.submit, reset))

    def _job(self, number: int, rules: c.StartRules) -> Made:
        job, order = self.job(number)
        return job._replace(start=rules, unique_key=""), order


def _start_rules(tenant: str) -> tuple[c.StartRules, ...]:
    return (
        c.StartRules(tenant=tenant),
        c.StartRules(tenant=tenant, within_ms=500),
        c.StartRules(f"own/{tenant}", 2, tenant=tenant),
        c.StartRules("shared/pool", 2, tenant=tenant),
        c.StartRules("shared/rate", 0, 1, 20, tenant=tenant),
    )


def _rule(draw: Stream) -> c.SetRule:
    tenant, limit, number = draw.choice(("*", *TENANTS)), draw.choice(LIMITS), draw.between(1, 3)
    rules = (
        c.SetRule("tenant", tenant, weight=number + 1),
        c.SetRule("tenant", tenant, concurrency=number),
        c.SetRule("tenant", tenant, waiting_max=3 * number),
        c.SetRule("limit", limit, concurrency=number),
        c.SetRule("limit", limit, rate=number, rate_ms=60, burst=draw.between(1, 2)),
        c.SetRule("limit", limit, paused=True),
    )
    return draw.choice(rules)
