"""Provides interactive views for Jupyter notebooks. They need the extra `notebooks`."""

import html
from collections.abc import Callable
from dataclasses import replace
from importlib import import_module
from typing import Any, Final, TypeAlias

from quorker_core.errors import InvalidInput
from quorker_core.optional import installed_by
from quorker_core.timing import TIMINGS, election_range_ms

with installed_by("quorker[notebooks]"):
    from quorker_sim.cases.case import Case, by_time
    from quorker_sim.cases.fault_table import OF_CLIENTS
    from quorker_sim.cases.faults import FOREVER_NS, Fault, FaultKind, Target
    from quorker_sim.cases.fields import HOUR_NS, FieldValues
    from quorker_sim.cases.report import breach_words
    from quorker_sim.cluster.cases.deployments.faults import OF_DATA, kind_of, planned_ns, usual_side
    from quorker_sim.cluster.cases.deployments.vocabulary import FAULTS as WORDS_OF_DEPLOYMENTS
    from quorker_sim.cluster.cases.deployments.vocabulary import WORDS
    from quorker_sim.cluster.cases.subjects import Deployment, OnCore, OnStack, WithClients
    from quorker_sim.cluster.cases.variants import with_jobs
    from quorker_sim.experiments.experiment import Run, recorded_run
    from quorker_sim.scenario_files.formats import check_case
    from quorker_sim.scenario_files.heading import Found
    from quorker_sim.scenario_files.scenario import Scenario, is_saved_failure
    from quorker_sim.scenario_files.untested import misses
    from quorker_sim.stories.diagram import page_of
    from quorker_sim.stories.pictures.canvas import Picture
    from quorker_sim.world.units import MS

    _widgets = import_module("ipywidgets")

Widget: TypeAlias = Any  # ipywidgets has no type annotations.
FAULTS: Final = ("crash", "pause", "isolate", "deaf", "mute", "disk-stall", "fsync-error", "power-cut")
"""The faults that need no setting besides their target and their duration."""
OF_WORKERS: Final = ("client-crash", "client-pause")
_PLAIN_WORDS: Final = [
    name for name, word in WORDS_OF_DEPLOYMENTS.items() if {*word.keys} <= {"from", "torn", "app"}
]
LEASE_MAX_MS: Final = 20_000
SLIDER_MS: Final = 30_000  # In a deployment, a fault may begin this late, and last this long.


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
    workers, a further control sets the length of their lease. With `[cluster]`, the controls offer
    the faults, timeouts and leases that a real cluster can have. The widget warns of a fault that
    has struck nobody.

    Args:
        original: The run of a scenario.
        plot: Draws the picture, for example `Run.plot_logs`.
        **start: Other first values of the controls, by the names `seed`, `election_ms`,
            `heartbeat_ms`, `fault`, `target`, `at_ms`, `for_ms` and `lease_ms`.
    """
    case = original.case
    controls = _controls(case)
    verdict = _widgets.HTML()
    picture = _widgets.Image()

    def repeat(_change: object) -> None:
        if controls["target"].value == Target.HOLDER and not _strikes_workers(case, controls["fault"].value):
            controls["target"].value = Target.LEADER.value  # This change repeats the run.
            return
        changed = _changed(case, {name: control.value for name, control in controls.items()})
        doubts: list[str] = []
        try:
            check_case(changed, "scenario")
            with recorded_run(_own_scenario(original, changed)) as result:
                doubts = _doubts_of(result)
                show(result, doubts)
        except InvalidInput as error:
            verdict.value = _verdict_html(f"No picture for these settings: {error}", doubts)
            picture.value = b""

    def show(result: Run, doubts: list[str]) -> None:
        picture.value = plot(result).png()
        is_broken = result.violation or result.report.lessons
        words = f"This run {breach_words(result.report)}" if is_broken else "All guarantees hold."
        verdict.value = _verdict_html(words, doubts)

    for name, value in start.items():
        _set(controls, name, value)
    for control in controls.values():
        control.style.description_width = "11em"
        control.layout.width = "30em"
        control.observe(repeat, "value")
    if start:
        repeat(None)
    else:
        show(original, _doubts_of(original))
    panel = _widgets.Box(list(controls.values()), layout={"flex_flow": "row wrap"})
    return _widgets.VBox([panel, verdict, picture])


def _own_scenario(original: Run, case: Case) -> Scenario:
    """Return a scenario with one seed. Whoever moves the controls is its author, even if a search
    has saved the original."""
    scenario = replace(original.scenario, case=case, seeds=1, found=Found())
    return replace(scenario, description="") if is_saved_failure(scenario) else scenario


def _doubts_of(result: Run) -> list[str]:
    """Return what `Run.check` would say about faults without an effect."""
    return misses(_own_scenario(result, result.case), [result.report])


def _verdict_html(words: str, doubts: list[str]) -> str:
    lines = [f"<b>Warning:</b> {html.escape(doubt, quote=False)}" for doubt in doubts]
    return "<br>".join([html.escape(words, quote=False), *lines])


def _strikes_workers(case: Case, fault: str) -> bool:
    return (
        WORDS_OF_DEPLOYMENTS[fault].of_workers
        if isinstance(case.subject, Deployment)
        else fault in OF_CLIENTS
    )


def _controls(case: Case) -> dict[str, Widget]:
    if not case.plan:
        raise InvalidInput("this run has no fault to change: add a [[plan]] table to its scenario")
    subject = case.subject
    fault = case.plan[0]
    end_ms = case.chaos_ns // MS
    name = fault.kind.value
    workers = subject.clients if isinstance(subject, WithClients) else 0
    faults = FAULTS + (OF_WORKERS if workers else ())
    target = fault.target.value
    for_ms = fault.for_ns // MS
    if isinstance(subject, Deployment):
        name = WORDS[fault.kind]
        workers -= 1  # Its last client only makes calls.
        faults = tuple(
            name
            for name in _PLAIN_WORDS
            if subject.voters >= 3 or WORDS_OF_DEPLOYMENTS[name].kind not in OF_DATA
        )
        end_ms = max(end_ms, SLIDER_MS)
        for_ms = SLIDER_MS if fault.for_ns >= FOREVER_NS else for_ms
        target = ", ".join(fault.group) or target
    targets = ("leader", "follower", "holder") if workers else ("leader", "follower")
    controls = {
        "seed": _slider("Seed", case.seed, 0, 100),
        **_timeouts(case),
        "fault": _menu("Fault", name, faults),
        "target": _menu("Fault strikes", target, targets),
        "at_ms": _slider("Fault starts at, ms", fault.at_ns // MS, 0, end_ms - 1),
        "for_ms": _slider("Fault lasts, ms", for_ms, 1, end_ms),
    }
    if workers:
        served = case.of(WithClients).subject
        shortest_ms = (
            TIMINGS["fast"].session_ttl_ms if isinstance(served, OnStack) and served.timing else 1_000
        )
        controls["lease_ms"] = _slider("Lease, ms", served.jobs.ttl_ms, shortest_ms, LEASE_MAX_MS)
    return controls


def _timeouts(case: Case) -> dict[str, Widget]:
    """Return the controls of those timeouts of Raft that this case can change."""
    label = "Election timeout, ms"
    match case.subject:
        case OnStack() as real if real.timing:
            return {"election_ms": _slider(label, real.election_timeout_ms, *election_range_ms(real.profile))}
        case OnCore(raft=raft):
            return {
                "election_ms": _slider(label, raft.election_ms, 20, 400),
                "heartbeat_ms": _slider("Heartbeat, ms", raft.heartbeat_ms, 5, 100),
            }
        case _:
            return {}


def _slider(label: str, value: int, low: int, high: int) -> Widget:
    low = min(low, value)
    high = max(high, value)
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


def _changed_line(case: Case[Deployment], values: FieldValues) -> Fault:
    """Return the first fault of a deployment. Its own targets stay, if the new fault suits them."""
    first = case.plan[0]
    word = values["fault"]
    is_named = values["target"] not in tuple(Target)
    suits = _strikes_workers(case, word) or all(name.is_member for name in first.group)
    group = first.group[: 1 if WORDS_OF_DEPLOYMENTS[word].of_each else None] if is_named and suits else ()
    if group:
        target = Target.ANY
    elif is_named:
        target = Target.LEADER
    else:
        target = Target(values["target"])
    if word != WORDS[first.kind]:
        first = replace(first, amount=0, app="", others=usual_side(word, case.subject.process_names))
    is_endless = first.for_ns >= FOREVER_NS and values["for_ms"] == SLIDER_MS
    for_ns = first.for_ns if is_endless else values["for_ms"] * MS
    return replace(
        first,
        kind=kind_of(word, target, group),
        target=target,
        group=group,
        at_ns=values["at_ms"] * MS,
        for_ns=for_ns,
    )


def _changed(case: Case, values: FieldValues) -> Case:
    case = replace(_with_timeouts(case, values), seed=values["seed"])
    if isinstance(case.subject, Deployment):
        deployed = case.of(Deployment)
        deployed = replace(deployed, plan=by_time((_changed_line(deployed, values), *case.plan[1:])))
        if "lease_ms" in values:
            deployed = with_jobs(deployed, ttl_ms=values["lease_ms"])
        return replace(deployed, chaos_ns=max(1, planned_ns(deployed)))
    kind = FaultKind(values["fault"])
    target = Target(values["target"])
    if kind is FaultKind.POWER_CUT or (kind in OF_CLIENTS and target is not Target.HOLDER):
        target = Target.ANY
    first, *others = case.plan
    first = replace(first, kind=kind, target=target, at_ns=values["at_ms"] * MS, for_ns=values["for_ms"] * MS)
    first = first if kind in OF_CLIENTS and target is Target.ANY else replace(first, client=0)
    if "lease_ms" in values:
        # The recovery may have to wait for the longer lease, and its renewal.
        served = case.of(WithClients)
        longer_ns = max(0, values["lease_ms"] - served.subject.jobs.ttl_ms) * MS
        case = with_jobs(served, ttl_ms=values["lease_ms"])
        case = replace(case, calm_ns=min(HOUR_NS, case.calm_ns + 2 * longer_ns))
    return replace(case, plan=(first, *others))


def _with_timeouts(case: Case, values: FieldValues) -> Case:
    match case.subject:
        case OnStack() as real if real.timing:
            return case.with_subject(replace(real, election_ms=values["election_ms"]))
        case OnCore() as members:
            raft = replace(
                members.raft, election_ms=values["election_ms"], heartbeat_ms=values["heartbeat_ms"]
            )
            return case.with_subject(replace(members, raft=raft))
        case _:
            return case
