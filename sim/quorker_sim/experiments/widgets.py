"""Provides interactive views for Jupyter notebooks. They need the extra `notebooks`."""

from __future__ import annotations

import html
from collections.abc import Callable
from dataclasses import replace
from importlib import import_module
from typing import Any, Final, TypeAlias

from quorker_core.errors import InvalidInput
from quorker_core.timing import TIMINGS, election_range_ms
from quorker_sim.cases.blame import breach_words
from quorker_sim.cases.case import HOUR_NS, Case, FaultKind, FieldValues, Target, with_jobs
from quorker_sim.cases.fault_table import OF_CLIENTS
from quorker_sim.cases.limits import check_case
from quorker_sim.cases.real_stack import profile_of, timing_of
from quorker_sim.experiments.experiment import Run, run
from quorker_sim.stories.diagram import page_of
from quorker_sim.stories.pictures.canvas import Picture
from quorker_sim.world.kernel import MS

Widget: TypeAlias = Any  # ipywidgets has no type annotations.
_widgets = import_module("ipywidgets")
FAULTS: Final = ("crash", "pause", "isolate", "deaf", "mute", "disk-stall", "fsync-error", "power-cut")
"""The faults that need no setting besides their target and their duration."""
OF_WORKERS: Final = ("client-crash", "client-pause")
LEASE_MAX_MS: Final = 20_000


class Timeline:
    """Shows the interactive diagram of `quorker sim html` as the output of a cell."""

    def __init__(self, shown: Run, height: int = 640) -> None:
        self._run = shown
        self._height = height

    def _repr_html_(self) -> str:
        page = page_of(self._run.story, self._run.scenario.name, f"seed {self._run.case.seed}")
        style = f"width: 100%; height: {self._height}px; border: 0"
        return f'<iframe title="Timeline of the run" style="{style}" srcdoc="{html.escape(page)}"></iframe>'


def explore(original: Run, plot: Callable[[Run], Picture] = Run.plot_members, **start: int | str) -> Widget:
    """Return a widget that repeats a run and draws it whenever you move one of its controls.

    The controls set the seed, Raft's timeouts and the first fault of the plan. If the scenario has
    `[jobs]`, a further control sets the length of the lease, `jobs.ttl`. With `real` and `timing`,
    the controls offer the timeouts and leases that a real cluster accepts.

    Args:
        original: The run of a scenario.
        plot: Draws the picture, for example `Run.plot_logs`.
        **start: Other first values of the controls, by the names `seed`, `election_ms`,
            `heartbeat_ms`, `fault`, `target`, `at_ms`, `for_ms` and `lease_ms`.
    """
    controls = _controls(original.case)
    verdict, picture = _widgets.Label(), _widgets.Image()

    def repeat(_change: object) -> None:
        case = _changed(original.case, {name: control.value for name, control in controls.items()})
        try:
            check_case(case, "scenario")
            show(run(replace(original.scenario, case=case)))
        except InvalidInput as error:
            verdict.value, picture.value = f"No picture for these settings: {error}", b""

    def show(result: Run) -> None:
        picture.value = plot(result).png()
        verdict.value = (
            f"This run {breach_words(result.report)}" if result.violation else "All guarantees hold."
        )

    for name, value in start.items():
        _set(controls, name, value)
    for control in controls.values():
        control.style.description_width, control.layout.width = "11em", "30em"
        control.observe(repeat, "value")
    if start:
        repeat(None)
    else:
        show(original)
    panel = _widgets.Box(list(controls.values()), layout={"flex_flow": "row wrap"})
    return _widgets.VBox([panel, verdict, picture])


def _controls(case: Case) -> dict[str, Widget]:
    if not case.plan:
        raise InvalidInput("this run has no fault to change: add a [[plan]] table to its scenario")
    fault, end_ms = case.plan[0], case.chaos_ns // MS
    controls = {
        "seed": _slider("Seed", case.seed, 0, 100),
        **_timeouts(case),
        "fault": _menu("Fault", fault.kind.value, FAULTS + (OF_WORKERS if case.jobs else ())),
        "target": _menu(
            "Fault strikes", fault.target.value, ("leader", "follower") + (("holder",) if case.jobs else ())
        ),
        "at_ms": _slider("Fault starts at, ms", fault.at_ns // MS, 0, end_ms - 1),
        "for_ms": _slider("Fault lasts, ms", fault.for_ns // MS, 1, end_ms),
    }
    if case.jobs is not None:
        shortest_ms = TIMINGS["fast"].session_ttl_ms if case.real and case.timing else 1_000
        controls["lease_ms"] = _slider("Lease, ms", case.jobs.ttl_ms, shortest_ms, LEASE_MAX_MS)
    return controls


def _timeouts(case: Case) -> dict[str, Widget]:
    """Return the controls of the fields of `case.raft` that this case can change."""
    label = "Election timeout, ms"
    if case.real and case.timing:
        return {
            "election_ms": _slider(label, timing_of(case).election_ms, *election_range_ms(profile_of(case)))
        }
    return {
        "election_ms": _slider(label, case.raft.election_ms, 20, 400),
        "heartbeat_ms": _slider("Heartbeat, ms", case.raft.heartbeat_ms, 5, 100),
    }


def _slider(label: str, value: int, low: int, high: int) -> Widget:
    low, high = min(low, value), max(high, value)
    return _widgets.IntSlider(value, low, high, description=label, continuous_update=False)


def _menu(label: str, value: str, choices: tuple[str, ...]) -> Widget:
    return _widgets.Dropdown(value=value, options=sorted({value, *choices}), description=label)


def _set(controls: dict[str, Widget], name: str, value: int | str) -> None:
    """Move a control. A slider would silently change a value that is out of its range."""
    if name not in controls:
        raise InvalidInput(f"there is no control {name!r}: use one of {', '.join(controls)}")
    control = controls[name]
    is_menu = hasattr(control, "options")
    if value not in (control.options if is_menu else range(control.min, control.max + 1)):
        allowed = (
            f"one of {', '.join(control.options)}" if is_menu else f"from {control.min} to {control.max}"
        )
        raise InvalidInput(f"{name} is {value!r}: it must be {allowed}")
    control.value = value


def _changed(case: Case, values: FieldValues) -> Case:
    heartbeat_ms = values.get("heartbeat_ms", case.raft.heartbeat_ms)
    raft = replace(case.raft, election_ms=values["election_ms"], heartbeat_ms=heartbeat_ms)
    kind = FaultKind(values["fault"])
    target = Target(values["target"])
    if kind is FaultKind.POWER_CUT or (kind in OF_CLIENTS and target is not Target.HOLDER):
        target = Target.ANY
    first, *others = case.plan
    first = replace(first, kind=kind, target=target, at_ns=values["at_ms"] * MS, for_ns=values["for_ms"] * MS)
    first = first if kind in OF_CLIENTS and target is Target.ANY else replace(first, client=0)
    if case.jobs is not None:  # The recovery may have to wait for the longer lease, and its renewal.
        longer_ns = max(0, values["lease_ms"] - case.jobs.ttl_ms) * MS
        case = replace(case, calm_ns=min(HOUR_NS, case.calm_ns + 2 * longer_ns))
        case = with_jobs(case, ttl_ms=values["lease_ms"])
    return replace(case, seed=values["seed"], raft=raft, plan=(first, *others))
