"""Checks that the options of a call arrive in the store. Other checks judge their effect."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from quorker import Debounce
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.commands.new_job import NewJob, RetryPolicy, StartRules
from quorker_sim.real.application.calls import Call


def _ms(seconds: float) -> int:
    return round(seconds * 1000)


def _pairs(call: Call, spec: NewJob) -> Iterator[tuple[str, object, object]]:
    """Yield the name of each option, what the job has, and what the call has asked for."""
    options, start, retry = call.options, spec.start or StartRules(), spec.retry or RetryPolicy()
    debounce: Any = options.get("debounce", 0)
    wait, at_most = (0.1, 0.25) if isinstance(debounce, Debounce) else (debounce, 0)
    ordered, rate = options.get("ordered"), options.get("rate")
    yield "priority", spec.priority, options.get("priority", 0)
    yield "on_exceed", retry.on_exceed, call.retry.on_exceed
    yield "tenant", start.tenant or None, call.tenant
    yield "ordered", start.ordered, ordered.on_failure if ordered else ""
    yield "rate", start.rate and (start.interval_us, start.burst), (25_000, rate.burst) if rate else 0
    yield "expires", start.within_ms, _ms(options.get("expires", 0))
    yield "debounce", (start.debounce, start.debounce_max_ms), ("debounce" in options, _ms(at_most))
    yield "delay", spec.delay_ms, _ms(options.get("delay", wait))
    yield "unique", bool(spec.unique_key), "unique" in options
    if call.limit and not ordered:
        yield "concurrency", start.limit, call.limit[1]
    if "timeout" in options:
        yield "timeout", spec.timeout_ms, _ms(options["timeout"])
    if "at" in options:
        yield "at", spec.at_wt, _ms(options["at"].timestamp())
    if "debounce" not in options:
        until_start = UNTIL_START if options.get("unique_while") == "queued" else 0
        yield "unique_for", spec.unique_ms, _ms(options.get("unique_for", 0)) or until_start


def difference(call: Call, spec: NewJob) -> str:
    """Describe the first option that the job does not have as its call has, or return ""."""
    wrong = (f"{name} {has}, not {asked}" for name, has, asked in _pairs(call, spec) if has != asked)
    return next(wrong, "")
