"""A record matches the values that the body passed, also after defaults or annotations change."""

from dataclasses import dataclass
from datetime import datetime

import pytest

from quorker import current_job
from quorker.client.operations import run_sync
from quorker.client.step_records import read_steps

pytestmark = pytest.mark.slow

NOON = datetime(2027, 1, 2, 12)


def deploy(app, work, parameters, fields, calls):
    """Define a step and a child with these parameters, and a class `Line` with these fields."""
    names = {"app": app, "work": work, "current_job": current_job, "dataclass": dataclass, "NOON": NOON}
    names |= {"__name__": __name__, "datetime": datetime}
    source = f"""
@dataclass
class Line: {fields or "..."}

@app.step
def step({parameters}):
    work.append(repr(locals()))
    return len(work)

@app.task(runs_in="thread")
def child({parameters}):
    work.append("child")

def keyed(*args, **kwargs):
    return step.using(key=str(len(made)))(*args, **kwargs)

def signal(value):
    app.job(current_job.id).signal("note", value)

made = []

@app.task(durable=True, runs_in="thread")
def order(way):
    made.clear()
    def call(*args, **kwargs):
        answer = {{"step": step, "keyed": keyed, "child": child.enqueue, "signal": signal}}[way](*args, **kwargs)
        made.append(getattr(answer, "id", answer))
    {calls}
    current_job.receive("go")
    return made
"""
    exec(source, names)  # noqa: S102  # runs the lines that the test has set
    return names["order"]


def state_after_deploy(app, store, way, old, new):
    work = []
    job = deploy(app, work, *old).enqueue(way)
    store.drain()
    before = list(work)
    deploy(app, work, *new)
    job.signal("go")
    store.drain()
    assert work == before
    if job.state() == "Succeeded" and way in ("step", "keyed"):
        assert job.result() == [*range(1, len(work) + 1)]  # Each call has got its own record.
    return job.state()


BOTH = "call(7, 1); call(7, 2)"
LINES = "call(Line(7, 1)); call(Line(7, 2))"
MANY = ", ".join(f"p{each}=%d" for each in range(12))
HARMLESS = {
    "new default": (("a, n", "", BOTH), ("a, n=1", "", BOTH)),
    "changed default": (("a, n=1", "", BOTH), ("a, n=2", "", BOTH)),
    "removed default": (("a, n=1", "", BOTH), ("a, n", "", BOTH)),
    "new parameter too": (("a, n=1", "", BOTH), ("a, n=2, more=0", "", BOTH)),
    "new default replaces the value": (("a, n", "", "call(7, 1)"), ("a, n=1", "", "call(7)")),
    "unused default changes": (("a, n=1", "", "call(7)"), ("a, n=2", "", "call(7)")),
    "equal calls": (("a, n", "", "call(7, 1); call(7, 1)"), ("a, n=1", "", "call(7); call(7, 1)")),
    "many defaults change": (
        (MANY % ((1,) * 12), "", "call(*[1, 2] * 6)"),
        (MANY % ((2,) * 12), "", "call(*[1, 2] * 6)"),
    ),
}
OF_FIELDS = {
    "field gets a default": (("a: Line", "a: int; n: int", LINES), ("a: Line", "a: int; n: int = 1", LINES)),
    "field's default changes": (
        ("a: Line", "a: int; n: int = 1", LINES),
        ("a: Line", "a: int; n: int = 2", LINES),
    ),
    "new field too": (
        ("a: Line", "a: int; n: int = 1", LINES),
        ("a: Line", "a: int; n: int = 2; more: int = 0", LINES),
    ),
    "annotation converts no more": (
        ("a: datetime", "", "call(NOON.isoformat())"),
        ("a: str", "", "call(NOON.isoformat())"),
    ),
    "annotation begins to convert": (
        ("a: str", "", "call(NOON.isoformat())"),
        ("a: datetime", "", "call(NOON.isoformat())"),
    ),
    "field's type changes": (
        ("a: Line", "n: float", "call(Line(1))"),
        ("a: Line", "n: int", "call(Line(1))"),
    ),
}
HARMFUL = {
    "other value": (("a, n=1", "", "call(7, 1)"), ("a, n=1", "", "call(7, 2)")),
    "other value is the new default": (("a, n=1", "", "call(7, 1)"), ("a, n=2", "", "call(7, 2)")),
    "value is newly passed": (("a, n=1", "", "call(7)"), ("a, n=1", "", "call(7, 2)")),
    "default replaces another value": (("a, n", "", "call(7, 2)"), ("a, n=1", "", "call(7)")),
    "other field": (("a: Line", "n: int = 1", "call(Line(1))"), ("a: Line", "n: int = 1", "call(Line(2))")),
}


@pytest.mark.parametrize("way", ["step", "keyed", "child"])
@pytest.mark.parametrize("edit", HARMLESS | OF_FIELDS)
def test_job_continues_if_its_body_passes_the_same_values(app, store, way, edit):
    assert state_after_deploy(app, store, way, *(HARMLESS | OF_FIELDS)[edit]) == "Succeeded"


@pytest.mark.parametrize("edit", OF_FIELDS)
def test_job_continues_if_its_body_signals_the_same_values(app, store, edit):
    assert state_after_deploy(app, store, "signal", *OF_FIELDS[edit]) == "Succeeded"


@pytest.mark.parametrize("way", ["step", "keyed", "child"])
@pytest.mark.parametrize("edit", HARMFUL)
def test_job_is_quarantined_if_its_body_passes_other_values(app, store, way, edit, caplog):
    assert state_after_deploy(app, store, way, *HARMFUL[edit]) == "Quarantined"
    assert caplog.text.count("is quarantined: the code calls") == 1


def test_job_notes_a_default_once_and_does_not_list_the_note_as_a_step(app, store):
    job = deploy(app, [], "a, n=1", "", "[call(a, 1) for a in range(5)]; call(5, 2); call(6)").enqueue("step")
    store.drain()
    assert len(run_sync(app, "", read_steps(job.id)).records) == 9
    assert len(job.steps()) == 8
