"""Says what to write instead of commands and options that the command line of Celery has."""

from typing import Final

from cyclopts import CycloptsError, UnknownCommandError, UnknownOptionError

_ADVICE: Final = {
    ("-A", "--app"): "name the app after the command, as in `quorker worker tasks:app`",
    ("-c", "--concurrency"): "write --workers",
    ("-Q",): "write --queues",
    ("-l", "--loglevel"): "write --log-level",
    ("-P", "--pool"): "choose for each task, with @app.task(runs_in=...)",
    ("--max-tasks-per-child",): "write --max-jobs-per-process",
    ("--max-memory-per-child",): "write --max-memory-per-process, in MiB",
    ("-B", "--beat", "beat"): "leave it out, as the members fire recurring jobs themselves",
    ("flower", "events"): "write `quorker dashboard`",
    ("inspect",): "write `quorker status`, `quorker workers ls` or `quorker job ls`",
    ("purge",): "write `quorker queue purge`",
    ("call",): "write `quorker job enqueue`",
}
_INSTEAD: Final = {word: advice for words, advice in _ADVICE.items() for word in words}


def advice_for(wrong: CycloptsError) -> str | None:
    """Return what to write instead of a command or option of Celery, or None for other mistakes."""
    if isinstance(wrong, UnknownCommandError) and not wrong.command_chain and wrong.unused_tokens:
        word = wrong.unused_tokens[0]
    elif isinstance(wrong, UnknownOptionError) and tuple(wrong.command_chain or ()) == ("worker",):
        word = wrong.token.keyword or wrong.token.value
    else:
        return None
    word = word.partition("=")[0]
    return f"{word!r} belongs to Celery: {_INSTEAD[word]}" if word in _INSTEAD else None
