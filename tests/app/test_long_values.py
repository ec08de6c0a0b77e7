"""Messages repeat at most a few hundred characters of a value, and still say what to do."""

from collections.abc import Callable
from typing import Any

import pytest

from quorker import App, Limit
from quorker.cli import main
from quorker.errors import JobNotFound
from quorker_core.errors import QuorkerError, Rejected, abridged

LONG: Any = "x" * 100_000
MOST = 1_000
app = App("long-values")


@app.task
async def say(word: str = "") -> None: ...


@pytest.mark.parametrize(
    "use",
    [
        lambda: App(LONG),
        lambda: say.using(queue=LONG),
        lambda: say.using(priority=[LONG, LONG]),
        lambda: say.using(delay=LONG),
        lambda: say.using(retry=LONG),
        lambda: say.using(headers={LONG: LONG}),
        lambda: say.using(concurrency=Limit(LONG)),
        lambda: say.call({LONG: {1: {object()}}}),
        lambda: app.node(".", workers=LONG).__enter__(),
        lambda: app.connect(LONG).__enter__(),
        lambda: app.lock(LONG),
    ],
)
def test_errors_about_long_values_are_short(use: Callable[[], object]) -> None:
    with pytest.raises(QuorkerError) as raised:
        use()
    assert 0 < len(str(raised.value)) < MOST


@pytest.mark.parametrize("error", [JobNotFound(f"no job {LONG} here"), Rejected("not_found", LONG)])
def test_refusals_about_long_values_are_short(error: QuorkerError) -> None:
    assert len(str(error)) < MOST


@pytest.mark.parametrize(
    "arguments",
    [
        (LONG,),
        ("job", "show", LONG),
        ("job", "ls", "--state", LONG),
        ("store", "set", "--keep-failed", LONG),
        ("cron", "next", "--cron", LONG),
        ("member", "add", LONG),
        ("status", "-o", LONG),
    ],
)
def test_command_line_error_does_not_print_a_long_argument_in_full(
    arguments: tuple[str, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(arguments)
    printed = capsys.readouterr()
    assert not printed.out
    assert 0 < len(printed.err) < MOST


def test_shortened_message_keeps_its_beginning_and_end() -> None:
    message = f"queue '{LONG}': write 1 to 64 characters"
    assert abridged(message).startswith("queue 'xxx")
    assert abridged(message).endswith("xxx': write 1 to 64 characters")
    lines = "\n".join(["a line of a traceback"] * 100)
    assert abridged(lines) == lines
