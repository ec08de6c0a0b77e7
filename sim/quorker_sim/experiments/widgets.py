"""Provides interactive views for Jupyter notebooks. They need the extra `notebooks`."""

from __future__ import annotations

import html
from dataclasses import replace
from importlib import import_module
from io import BytesIO
from typing import Any, Final, TypeAlias

import matplotlib.pyplot as plt

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, FaultKind, FieldValues, Target
from quorker_sim.cases.limits import check_case
from quorker_sim.experiments.experiment import Run, run
from quorker_sim.experiments.figures import members_over_time
from quorker_sim.stories.diagram import page_of
from quorker_sim.world.kernel import MS

Widget: TypeAlias = Any  # ipywidgets has no type annotations.
_widgets = import_module("ipywidgets")
FAULTS: Final = ("crash", "pause", "isolate", "deaf", "mute", "disk-stall", "fsync-error", "power-cut")
"""The faults that need no setting besides their target and their duration."""


class Timeline:
    """Shows the interactive diagram of `quorker sim html` as the output of a cell."""

    def __init__(self, shown: Run, height: int = 640) -> None:
        self._run = shown
        self._height = height

    def _repr_html_(self) -> str:
        page = page_of(self._run.story, self._run.scenario.name, f"seed {self._run.case.seed}")
        style = f"width: 100%; height: {self._height}px; border: 0"
        return f'<iframe title="Timeline of the run" style="{style}" srcdoc="{html.escape(page)}"></iframe>'


def explore(original: Run) -> Widget:
    """Return a widget that repeats a run and plots it whenever you move one of its controls.

    The controls set the seed, Raft's timeouts and the first fault of the plan.
    """
    controls = _controls(original.case)
    verdict, picture = _widgets.Label(), _widgets.Image()

    def show(result: Run) -> None:
        verdict.value = str(result.violation or "All guarantees hold.")
        picture.value = _as_png(result)

    def repeat(_change: object) -> None:
        case = _changed(original.case, {name: control.value for name, control in controls.items()})
        try:
            check_case(case, "scenario")
        except InvalidInput as error:
            verdict.value, picture.value = f"These settings cannot run: {error}", b""
        else:
            show(run(replace(original.scenario, case=case)))

    for control in controls.values():
        control.style.description_width, control.layout.width = "11em", "30em"
        control.observe(repeat, "value")
    show(original)
    panel = _widgets.Box(list(controls.values()), layout={"flex_flow": "row wrap"})
    return _widgets.VBox([panel, verdict, picture])


def _controls(case: Case) -> dict[str, Widget]:
    if not case.plan:
        raise InvalidInput("this run has no fault to change: add a [[plan]] table to its scenario")
    fault, end_ms = case.plan[0], case.chaos_ns // MS
    return {
        "seed": _slider("Seed", case.seed, 0, 100),
        "election": _slider("Election timeout, ms", case.raft.election_ms, 20, 400),
        "heartbeat": _slider("Heartbeat, ms", case.raft.heartbeat_ms, 5, 100),
        "kind": _menu("Fault", fault.kind.value, FAULTS),
        "target": _menu("Fault strikes", fault.target.value, ("leader", "follower")),
        "at": _slider("Fault starts at, ms", fault.at_ns // MS, 0, end_ms - 1),
        "for": _slider("Fault lasts, ms", fault.for_ns // MS, 1, end_ms),
    }


def _slider(label: str, value: int, low: int, high: int) -> Widget:
    low, high = min(low, value), max(high, value)
    return _widgets.IntSlider(value, low, high, description=label, continuous_update=False)


def _menu(label: str, value: str, choices: tuple[str, ...]) -> Widget:
    return _widgets.Dropdown(value=value, options=sorted({value, *choices}), description=label)


def _changed(case: Case, values: FieldValues) -> Case:
    raft = replace(case.raft, election_ms=values["election"], heartbeat_ms=values["heartbeat"])
    kind = FaultKind(values["kind"])
    target = Target.ANY if kind is FaultKind.POWER_CUT else Target(values["target"])
    first, *others = case.plan
    first = replace(first, kind=kind, target=target, at_ns=values["at"] * MS, for_ns=values["for"] * MS)
    return replace(case, seed=values["seed"], raft=raft, plan=(first, *others))


def _as_png(shown: Run) -> bytes:
    figure, file = members_over_time(shown).figure, BytesIO()
    figure.savefig(file, format="png", bbox_inches="tight")
    plt.close(figure)
    return file.getvalue()
