"""Jobs whose code changes while they wait, and `quorker job check`."""

import json
from dataclasses import field, make_dataclass

import pytest
from pydantic import BaseModel, Field, HttpUrl, RootModel, computed_field

from quorker import App, InvalidInput, JobFailed, current_job
from quorker.cli import job_check, main
from quorker.cli.options import ClientOptions
from quorker.client.operations import run_sync
from quorker.durable.checking import pack_jobs, read_unfinished
from quorker.durable.digests import digest_of

ORIGINAL = "reserve(1); charge(5)"


def deploy(app, calls, code, version=1):
    def work(cents, currency="EUR"):
        calls.append(cents)
        return cents

    def typed(cents) -> set[str]: ...

    names = {name: app.step(work, name=name) for name in ("reserve", "charge", "pay")}
    names |= {"typed_charge": app.step(typed, name="charge"), "current_job": current_job}

    def order():
        exec(code, names)  # noqa: S102  # runs the lines that the test has set
        current_job.receive("go")
        return names["pay"](9)

    # Only a new run of a module's code may replace a task.
    return eval("register(order)", {"register": app.task(durable=True, version=version), "order": order})


@pytest.mark.parametrize(
    ("code", "problem"),
    [
        ("charge(5)", ""),
        ("charge(5); reserve(1)", ""),
        ("reserve(cents=1); charge(5, 'EUR')", ""),
        ("reserve(1); current_job.version >= 2 and pay(2); charge(5)", ""),
        ("reserve(1); pay(5)", "calls pay#1, but its next record is charge#1"),
        ("reserve(1); charge(5); pay(2)", "calls pay#1, but its next record is receive:go#1"),
        ("reserve(1); current_job.gather(lambda: pay(2)); charge(5)", "calls gather#1/0/pay#1"),
        ("reserve(1); charge(6)", "charge#1 with other arguments"),
        ("reserve(1); typed_charge(5)", "result of charge#1 does not fit"),
    ],
)
def test_job_check_predicts_whether_changed_code_quarantines_a_waiting_job(
    app, store, calls, tmp_path, monkeypatch, capsys, code, problem
):
    job = deploy(app, calls, ORIGINAL).enqueue()
    store.drain()
    (saved := tmp_path / "jobs.steps").write_bytes(pack_jobs(run_sync(app, "", read_unfinished(app))))
    deploy(app, calls, code, version=2)
    monkeypatch.setattr(job_check, "load_app", lambda _: app)
    assert job_check.check("tasks:app", source=saved, client=ClientOptions(output="json")) == bool(problem)
    report = json.loads(capsys.readouterr().out)
    assert report["versions"] == [{"task": "order", "version": 1, "jobs": 1}]
    assert [problem in each["problem"] for each in report["mismatches"]] == [True] * bool(problem)
    job.signal("go")
    if "does not fit" in problem:  # The code that has stored the result may be newer.
        store.run(minutes=30)
        assert job.state() == "Scheduled"
        store.run(hours=1)
    if problem:
        with pytest.raises(JobFailed, match=problem):
            job.result()
        assert (job.state(), store.jobs()[0].failures, calls) == ("Quarantined", 0, [1, 5])
        deploy(app, calls, ORIGINAL, version=2)
        job.requeue()
    assert (job.result(), calls) == (9, [1, 5, 9])


@pytest.mark.parametrize(
    ("old", "new", "warning"),
    [
        ("sleep(60); sleep(7200)", "sleep(60); sleep(9000)", ""),
        ("sleep(1); receive('a')", "sleep(5); receive('a')", ""),
        ("sleep(60); sleep(7200)", "sleep(7200)", "sleep#1 has moved, or has another time"),
        ("sleep(9); charge(1); sleep(9); sleep(9)", "charge(1); sleep(9); sleep(9)", "sleep#1 has moved"),
        (
            "charge(1); receive('a') == 'x' and charge(1)",
            "receive('a') == 'x' and charge(1)",
            "charge#1 was removed",
        ),
    ],
)
def test_job_check_warns_of_code_changes_whose_effect_depends_on_later_calls(
    app, store, calls, tmp_path, monkeypatch, capsys, old, new, warning
):
    def qualified(code):
        return code.replace("sleep", "current_job.sleep").replace("receive", "current_job.receive")

    deploy(app, calls, qualified(old)).enqueue()
    store.run(10)
    (saved := tmp_path / "jobs.steps").write_bytes(pack_jobs(run_sync(app, "", read_unfinished(app))))
    deploy(app, calls, qualified(new))
    monkeypatch.setattr(job_check, "load_app", lambda _: app)
    assert job_check.check("tasks:app", source=saved) == 0
    output = capsys.readouterr().out
    assert (warning in output, "1 of them with a warning" in output) == (True, bool(warning))
    assert job_check.check("tasks:app", source=saved, strict=True) == bool(warning)


def test_job_check_reports_missing_tasks_and_damaged_files(app, store, calls, tmp_path, monkeypatch, capsys):
    deploy(app, calls, ORIGINAL).enqueue()
    store.drain()
    (saved := tmp_path / "jobs.steps").write_bytes(
        pack_jobs(run_sync(app, "", read_unfinished(App("empty"))))
    )
    monkeypatch.setattr(job_check, "load_app", App)
    monkeypatch.setenv("QUORKER_APP", "empty")  # as `manage.py quorker` does
    assert main(["job", "check", "--from", str(saved)]) == 1
    assert "no durable task" in capsys.readouterr().out
    saved.write_bytes(saved.read_bytes()[:-3])
    with pytest.raises(InvalidInput, match="--save"):
        job_check.check("empty", source=saved)


def test_argument_digest_is_stable_and_ignores_dict_order_set_order_and_default_values():
    old = make_dataclass("Order", ["items"])
    new = make_dataclass("Order", ["items", ("notes", list, field(default_factory=list))])
    first, second = old({"a": {8, 0}, "b": None}), new({"b": None, "a": {0, 8}})
    assert digest_of(first).hex() == digest_of(second).hex() == "c0606ac589708189"
    assert len({*map(digest_of, [1, "1", [1], ["a,b"], ["a", "b"], ["b", "a"]])}) == 6


def test_digest_of_a_pydantic_model_depends_only_on_its_data():
    today = 1

    class Order(BaseModel, extra="allow"):
        day: int = Field(default_factory=lambda: today)
        notes: list[str] = Field(default_factory=list)
        hook: HttpUrl | None = None

        @computed_field
        def age(self) -> int:
            return today - self.day

    orders = [Order(), Order(more=1), *(Order(hook=f"https://{name}.example") for name in "ab")]
    orders += [RootModel[list[Order]](orders), RootModel[HttpUrl]("https://a.example")]
    digests = [*map(digest_of, orders)]
    today = 2
    assert [*map(digest_of, orders)] == digests
    assert (len({*digests}), digests[0]) == (len(orders), digest_of({"day": 1}))
