"""Whole tests with `app.testing()`, including the checks at their end."""

from collections.abc import Callable
from functools import partial

from features.interfaces import Timed, awaited
from features.on_cluster import SHAPES, batch_of, lines_of
from features.tasks import app, count, fail, plain, typed
from quorker.testing import AppUnderTest, World, try_faults


def tested(test: Callable[[AppUnderTest], object], **options: object) -> Callable[[], None]:
    def run() -> None:
        with app.testing(**options) as quorker:
            test(quorker)
            quorker.drain(limit=1_000_000)

    return run


def jobs(size: int) -> Timed:
    """Tests with `size` jobs, or with an argument of as many lines."""

    def read_failures(quorker: AppUnderTest) -> None:
        failing = app.enqueue_many(map(fail.call, numbers))
        quorker.drain(limit=size)
        app.results(failing, return_exceptions=True)

    async def drain_async() -> None:
        with app.testing() as quorker:
            await app.aenqueue_many(map(plain.call, numbers))
            await quorker.adrain(limit=size)

    numbers = range(size)
    yield "drain", tested(lambda _: app.enqueue_many(map(plain.call, numbers)))
    yield awaited("adrain", drain_async)
    yield (
        "jobs that never run",
        tested(lambda _: app.enqueue_many(map(plain.using(delay="1d").call, numbers))),
    )
    yield "errors that the test reads", tested(read_failures)
    yield "expected errors", tested(lambda _: [*map(fail.enqueue, numbers)], expected_errors=[AssertionError])
    yield "an argument with dataclasses", tested(lambda _: typed.enqueue(lines_of(size)))
    for shape in SHAPES:
        yield f"batch.cancel, {shape}", tested(lambda _, shape=shape: batch_of(shape, size).cancel())


def signals(size: int) -> Timed:
    """A durable job that gets `size` signals."""

    def send(wanted: int, value: object, _: AppUnderTest) -> None:
        job = count.enqueue(wanted)
        for number in range(size):
            job.signal("number", value, unique=str(number))

    yield "signals that are received", tested(partial(send, size, 1))
    yield "signals that are skipped for their type", tested(partial(send, 1, "text"))


def crash_tests(size: int) -> Timed:
    """The search of `@survives`, for a test with `size` jobs."""

    def test(world: World) -> None:
        app.enqueue_many(map(plain.call, range(size)))
        world.run()

    yield "try_faults", partial(try_faults, app, test, runs=10)
