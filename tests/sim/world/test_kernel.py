"""The kernel is a simpy environment, on which processes and cheap calls share one order."""

import re
from pathlib import Path

import pytest

import quorker_sim
from quorker_sim.runner.any_case import build, run_case
from quorker_sim.stories.events import RUN, EventKind
from quorker_sim.stories.story import Story
from quorker_sim.workloads.profiles import expand
from quorker_sim.world.kernel import SimKernel
from quorker_sim.world.units import MS


class Picky(Exception):
    """simpy cannot copy this error from its `args`."""

    def __init__(self, *, reason):
        super().__init__(reason)


def waiting(kernel, delay, then=lambda: None):
    yield kernel.timeout(delay)
    then()


def fail():
    raise Picky(reason="broken")


def test_callbacks_and_timeouts_due_at_the_same_time_run_in_the_order_of_scheduling():
    kernel, seen = SimKernel(), []
    kernel.after(5, lambda _: seen.append("first"))
    kernel.timeout(5).callbacks.append(lambda _: seen.append("second"))
    kernel.after(5, lambda _: seen.append("third"))
    kernel.run()
    assert (seen, kernel.now) == (["first", "second", "third"], 5)


def test_finish_method_stops_when_its_process_returns_or_the_event_budget_is_spent():
    kernel, seen = SimKernel(), []
    process = kernel.process(waiting(kernel, 5))
    kernel.after(5, seen.append, rank=2)
    assert not kernel.finish(process, 1)
    assert kernel.finish(process, 1)
    assert not seen


def test_error_of_a_process_ends_the_run_before_any_other_event():
    kernel, seen = SimKernel(), []
    process = kernel.process(waiting(kernel, 5, fail))
    kernel.process(waiting(kernel, 5, lambda: seen.append("later")))
    with pytest.raises(Picky, match="broken"):
        kernel.finish(process, 100)
    assert not seen


def test_process_can_catch_the_exception_of_a_child_process():
    kernel = SimKernel()

    def parent():
        with pytest.raises(ZeroDivisionError):
            yield kernel.process(waiting(kernel, 5, lambda: 1 / 0))

    assert kernel.finish(kernel.process(parent()), 100)


def test_simulated_time_stays_an_integer_after_a_fractional_timeout():
    kernel = SimKernel()
    kernel.finish(kernel.process(waiting(kernel, 1.5 * MS)), 100)
    assert type(kernel.now) is int


def test_added_process_records_causes_between_its_events_and_does_not_change_the_run():
    story = Story()

    def with_process(case, trace):
        cluster = build(case, trace)

        def notes():
            story.begin(RUN, EventKind.NOTE, "before")
            yield cluster.world.kernel.timeout(100 * MS)
            story.add(RUN, EventKind.NOTE, "after")

        cluster.world.kernel.process(notes())
        return cluster

    assert run_case(expand(1), story=story, build=with_process).digest == run_case(expand(1)).digest
    before, after = (event for event in story.events if event.text in ("before", "after"))
    assert after.causes == (before.number,)


def test_only_the_kernel_touches_private_fields_of_simpy():
    private = re.compile(r"(kernel|env)\._\w|\._eid\b")
    sources = Path(quorker_sim.__file__).parent.rglob("*.py")
    assert [path.name for path in sources if private.search(path.read_text())] == ["kernel.py"]
