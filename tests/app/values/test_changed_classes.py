"""A class can gain and lose fields while jobs are waiting, and no job computes without a field."""

import dataclasses
import json
from typing import NamedTuple, TypedDict

import attrs
import msgspec
import pytest
from pydantic import Field, create_model

from quorker import App, BadPayload, current_job
from quorker.admin.editing import edit_job
from quorker.cli import job_check
from quorker.cli.options import ClientOptions
from quorker.client.operations import run_sync
from quorker.durable.checking import pack_jobs, read_unfinished
from quorker.values import details
from quorker.values.job_arguments import job_arguments
from tests.app.values.test_kinds import annotated


def dataclass(*names):
    return dataclasses.make_dataclass("Refund", [(name, int, 0) for name in names])


def attrs_class(*names):
    return attrs.make_class("Refund", {name: attrs.field(default=0, type=int) for name in names})


def struct(*names):
    fields = [(name, int, 0) for name in names]
    return msgspec.defstruct("Refund", fields, rename="upper", forbid_unknown_fields=True)


def model(*names):
    return create_model("Refund", **dict.fromkeys(names, (int, 0)))


def closed_model(*names):
    fields = {name: (int, Field(0, alias=name.upper())) for name in names}
    return create_model("Refund", __config__={"extra": "forbid", "validate_by_name": True}, **fields)


LIBRARIES = [dataclass, attrs_class, struct, model, closed_model]


@pytest.fixture
def app():
    return App("shop", runs_in="thread")


@pytest.fixture
def store(app):
    with app.testing() as opened:
        yield opened


@pytest.fixture
def check(app, tmp_path, monkeypatch, capsys):
    """Return a function that runs `job check`, and returns its problems."""
    monkeypatch.setattr(job_check, "load_app", lambda _: app)

    def check():
        (saved := tmp_path / "jobs.steps").write_bytes(pack_jobs(run_sync(app, "", read_unfinished(app))))
        code = job_check.check("tasks:app", source=saved, client=ClientOptions(output="json"))
        problems = [each["problem"] for each in json.loads(capsys.readouterr().out)["mismatches"]]
        assert code == bool(problems)
        return problems

    return check


def redeploy(app, function, **options):
    """Only a new run of a module's code may replace a task."""
    return eval("register(function)", {"register": app.task(**options), "function": function})


@pytest.mark.parametrize("make", LIBRARIES)
@pytest.mark.parametrize("given", [{}, {"cents": 0}])
@pytest.mark.parametrize("count", [1, 3, 2500])
def test_unknown_field_with_its_default_strands_no_job(app, make, given, count):
    new, old = make("order", "cents"), make("order")
    task, reader = app.task(annotated(value=list[new])), annotated(value=list[old])
    sent = [new(order=1, **given)] * count
    assert job_arguments(reader, task.new_job(sent).args)[0] == [[old(order=1)] * count]
    with pytest.raises(BadPayload):
        job_arguments(reader, task.new_job([*sent, new(order=1, cents=5)]).args)


def test_defaults_of_a_struct_are_noted_without_evaluating_its_annotations(app):
    kind = msgspec.defstruct("Refund", [("order", int), ("note", "Unknown", None), ("tags", list, [])])
    packed = app.task(annotated(value=kind)).new_job(kind(1)).args
    assert [b"-" + name in packed for name in (b"order", b"note", b"tags")] == [False, True, True]


def test_field_is_sent_although_it_has_its_default(app):
    packed = app.task(annotated(value=(sent := dataclass("cents")))).new_job(sent()).args
    changed = dataclasses.make_dataclass("Refund", [("cents", int, 9)])
    assert job_arguments(annotated(value=changed), packed)[0] == [changed(0)]


@pytest.mark.parametrize(
    ("field", "value", "is_plain"),
    [
        ({"default_factory": list}, [], True),
        ({"default_factory": lambda: 7}, 7, False),
        ({"default": 0}, False, False),
    ],
)
def test_only_a_fixed_value_or_an_empty_container_is_a_plain_default(app, field, value, is_plain):
    new = dataclasses.make_dataclass("Refund", [("order", int), ("more", object, dataclasses.field(**field))])
    packed = app.task(annotated(value=new)).new_job(new(1, value)).args
    assert (b"-more" in packed) == is_plain


def test_edited_field_no_longer_counts_as_its_default(app, store):
    new = dataclass("order", "cents")
    job = redeploy(app, annotated(value=new), name="pay").enqueue(new(1))
    run_sync(app, "edit", edit_job("ann", job.id, [{"order": 1, "cents": 5}], {}))
    redeploy(app, annotated(value=dataclass("order")), name="pay")
    store.drain()
    assert job.state() == "Scheduled"


@pytest.mark.parametrize("is_noted", [True, False], ids=["this version", "0.12.0"])
@pytest.mark.parametrize("is_durable", [False, True])
def test_job_check_finds_the_jobs_whose_arguments_have_a_removed_field(
    app, store, check, monkeypatch, is_noted, is_durable
):
    if not is_noted:
        monkeypatch.setattr(details, "plain_defaults", lambda _: [])
    new = dataclass("order", "cents")
    task = redeploy(app, annotated(value=list[new]), name="pay", durable=is_durable).using(delay="1d")
    for refunds in ([new(1)], [new(1, 5)], [new(1, 5)] * 500):
        task.enqueue(refunds)
    assert check() == []
    redeploy(app, annotated(value=list[dataclass("order")]), name="pay", durable=is_durable)
    assert ["without its field 'cents'" in each for each in check()] == [True] * (2 if is_noted else 3)


def deploy(app, kind, source, paid):
    """Register a workflow that gets a refund, sleeps, and then pays it."""

    def decide(cents):
        return kind(order=1, cents=cents)

    decide.__annotations__["return"] = kind
    step, child = app.step(decide), redeploy(app, decide)

    @app.step
    def pay(cents):
        paid.append(cents)

    def refund(cents):
        if source == "signal":
            found = current_job.receive("approved", kind)
        else:
            found = step(cents) if source == "step" else child.enqueue(cents).result()
        current_job.sleep("1d")
        pay(getattr(found, "cents", 0) or "everything")

    return redeploy(app, refund, durable=True)


@pytest.mark.parametrize(
    ("make", "source"), [*[(each, "step") for each in LIBRARIES], (dataclass, "signal"), (model, "child")]
)
@pytest.mark.parametrize("cents", [0, 500])
def test_durable_job_waits_for_a_worker_that_knows_the_field(app, store, check, make, source, cents):
    new, paid = make("order", "cents"), []
    job = deploy(app, new, source, paid).enqueue(cents)
    job.signal("approved", new(order=1, cents=cents))
    store.drain()
    deploy(app, make("order"), source, paid)
    assert len(check()) == bool(cents)
    store.run(days=1, minutes=30)
    assert (job.state(), paid) == (("Scheduled", []) if cents else ("Succeeded", ["everything"]))
    deploy(app, new, source, paid)
    store.run("1m")
    assert (job.state(), paid) == ("Succeeded", [cents or "everything"])


@pytest.mark.parametrize("shape", ["named tuple", "TypedDict"])
def test_durable_job_waits_if_a_record_without_a_mark_has_an_unknown_field(app, store, shape):
    def deploy(*names):
        fields = dict.fromkeys(names, int)
        inner = (
            NamedTuple("Refund", [*fields.items()]) if shape == "named tuple" else TypedDict("Refund", fields)
        )
        outer = dataclasses.make_dataclass("Decision", [("refund", inner)])

        def decide():
            return outer(inner(order=1, cents=500))

        def refund():
            step()
            current_job.sleep("1d")

        decide.__annotations__["return"] = outer
        step = app.step(decide)
        return redeploy(app, refund, durable=True)

    job = deploy("order", "cents").enqueue()
    store.drain()
    deploy("order")
    store.run(days=1, minutes=30)
    assert job.state() == "Scheduled"


@pytest.mark.parametrize("has_undo", [True, False])
def test_cancel_waits_for_the_field_only_if_there_is_something_to_undo(app, store, has_undo):
    undone = []

    def deploy(kind):
        def charge():
            return kind(1, 500)

        def give_back(result):
            undone.append(getattr(result, "cents", "everything"))

        def order():
            step()
            current_job.sleep("1d")

        charge.__annotations__["return"] = kind
        step = app.step(charge, undo=app.step(give_back) if has_undo else None)
        return redeploy(app, order, durable=True)

    job = deploy(dataclass("order", "cents")).enqueue()
    store.drain()
    deploy(dataclass("order"))
    job.cancel()
    store.run(minutes=30)
    assert (job.state() == "Deleted", undone) == (not has_undo, [])
    deploy(dataclass("order", "cents"))
    store.run("1m")
    assert (job.state(), undone) == ("Deleted", [500] * has_undo)
