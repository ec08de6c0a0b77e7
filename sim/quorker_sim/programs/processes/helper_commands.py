"""Gives the helper commands of a program, such as `git rev-parse HEAD`, the answers that the user
has declared, and refuses the others by name. No process is started.

`subprocess.Popen` does all its usual work with simulated pipes, except for the start itself. By
then, the output is in the pipe and the exit code is known, so no call waits.
"""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn, TypeAlias, cast

from quorker_core.errors import InvalidInput
from quorker_sim.harness.summary import harmless
from quorker_sim.programs.network.sockets import USE_A_FAKE
from quorker_sim.programs.processes.pipes import PipeEnd
from quorker_sim.programs.processes.process import here, refuse
from quorker_sim.programs.processes.process_ids import FIRST_ID
from quorker_sim.stories.events import EventKind

Commands: TypeAlias = Mapping[str, int | str | tuple[int, str]]
"""Maps the first words of a command to its exit code, its output, or both."""
Words: TypeAlias = tuple[str, ...]
WITHOUT_FORK: Final = 'For a job queue, see "Run a worker of RQ or Celery" in docs/simulate/programs.md'
WITHOUT_PROCESSES: Final = f"turn off reloaders and worker processes, or {USE_A_FAKE}. {WITHOUT_FORK}"
ENDED_ID: Final = FIRST_ID - 1  # the process id of all commands, which no living process has
EXIT_CODES: Final = range(256)
PYTHON: Final = re.compile(r"python[\d.]*t?")
OPERATORS: Final = frozenset({";", "&", "&&", "|", "||", "|&", ">", ">>", ">|", "&>", "&>>", "("})
"""After one of these, a line of the shell does more than its first words say."""
WITHOUT_EFFECT: Final = re.compile(r"^\s*(\w+=[\w.,:/-]*\s+)+|\s2>\s*/dev/null(?!\S)")
"""Matches the parts of a line that change no answer: variables before it, and dropped errors."""
SHOWN_CHARACTERS: Final = 200
OF_POPEN: Final = (
    "args bufsize executable stdin stdout stderr preexec_fn close_fds shell cwd env universal_newlines "
    "startupinfo creationflags restore_signals start_new_session pass_fds"
)
ENDS: Final = "p2cread p2cwrite c2pread c2pwrite errread errwrite"
FIRST_END: Final = 10  # their position among the arguments of `_execute_child`


class Answer(NamedTuple):
    """Says how the commands that begin with `words` end."""

    words: Words
    code: int
    output: str


def checked_answers(commands: Commands) -> tuple[Answer, ...]:
    """Return the user's `commands`, the longest first. Raises `InvalidInput`."""
    if not hasattr(commands, "items"):
        raise InvalidInput(f'commands is {commands!r:.200}: pass a dict, such as {{"alembic": 0}}')
    answers = [_checked_answer(*each) for each in commands.items()]
    return tuple(sorted(answers, key=lambda each: -len(each.words)))


def _checked_answer(line: object, given: object) -> Answer:
    if not isinstance(line, str) or not (words := words_of(line, is_shell=True)):
        raise InvalidInput(
            f'commands has the key {line!r:.200}: write the first words of a command, as in "git"'
        )
    match given:
        case str(output):
            return Answer(words, 0, output)
        case int(code) if _is_exit_code(code):
            return Answer(words, code, "")
        case (int(code), str(output)) if _is_exit_code(code):
            return Answer(words, code, output)
        case _:
            raise InvalidInput(
                f"commands has {given!r:.200} for {line!r}: pass an exit code from 0 to 255, the output as a "
                'str, or both, as in (1, "failed")'
            )


def _is_exit_code(code: int) -> bool:
    return code in EXIT_CODES and not isinstance(code, bool)


def words_of(command: Any, *, is_shell: bool) -> Words:
    """Return the words of a command, without the folder of its program."""
    given = [command] if isinstance(command, str | bytes | os.PathLike) else command  # pyright: ignore[reportUnknownVariableType]
    words = [os.fsdecode(each) for each in cast("Sequence[str]", given)]
    if is_shell and words:
        words = _split(WITHOUT_EFFECT.sub("", words[0]))
    if not words:
        return ()
    program = os.path.basename(words[0])
    return ("python" if PYTHON.fullmatch(program) else program, *words[1:])


def _split(line: str) -> list[str]:
    reader = shlex.shlex(line.strip().replace("\n", " ; "), posix=True, punctuation_chars=True)
    reader.whitespace_split = True
    reader.commenters = ""
    try:
        return [*reader]
    except ValueError:  # A quotation is not closed.
        return line.split()


def line_of(words: Words) -> str:
    return " ".join(word if word in OPERATORS else shlex.quote(word) for word in words)


def _shown(words: Words) -> str:
    return f"`{harmless(line_of(words))[:SHOWN_CHARACTERS]}`"


def _answer_for(answers: Sequence[Answer], command: Any, *, is_shell: bool) -> Answer:
    words = words_of(command, is_shell=is_shell)
    for answer in answers:
        rest = words[len(answer.words) :]
        if words == (*answer.words, *rest) and (not is_shell or OPERATORS.isdisjoint(rest)):
            here().note(
                EventKind.NOTE, f"runs {_shown(words)}, which has the declared exit code {answer.code}"
            )
            return answer
    return _refuse_undeclared(words, is_shell=is_shell)


def _refuse_undeclared(words: Words, *, is_shell: bool) -> NoReturn:
    key = words[:1]
    if is_shell and not OPERATORS.isdisjoint(words):
        key = words
    elif key == ("python",):
        key = words[: 3 if "-m" in words[1:2] else 2]
    declare = f"if the test needs none of its effects, pass commands={ {line_of(key): 0} } to Programs"
    remedy = USE_A_FAKE if here().is_without_hosts else f"{declare}. Otherwise {WITHOUT_PROCESSES}"
    refuse(f"runs {_shown(words)} as a real process", remedy)


def _open_process(answers: Sequence[Answer], real: Any, process: Any, /, *args: Any, **named: Any) -> None:
    """Replace `Popen.__init__`."""
    options = dict(zip(OF_POPEN.split(), args, strict=False), **named)
    answer = _answer_for(answers, options["args"], is_shell=bool(options.get("shell")))
    for name in ("stdout", "stderr"):  # The streams of a named program have no descriptors.
        if options.get(name) in (sys.stdout, sys.stderr):
            options[name] = None
    vars(process)["_execute_child"] = partial(_finish, process, answer)
    try:
        real(process, **options)
    finally:
        del vars(process)["_execute_child"]


def _finish(process: Any, answer: Answer, /, *args: Any) -> None:
    """Replace the start of the child. Its input is never read, but takes any number of bytes."""
    ends = dict(zip(ENDS.split(), args[FIRST_END:], strict=False))
    for end in (here().descriptors.get(ends[name]) for name in ("p2cwrite", "c2pread")):
        if isinstance(end, PipeEnd):
            end.pipe.capacity = sys.maxsize
    if ends["c2pwrite"] < 0:
        here().on_print(answer.output)
    elif answer.output:
        os.write(ends["c2pwrite"], answer.output.encode())
    process._close_pipe_fds(-1, -1, *(ends[name] for name in ("c2pread", "c2pwrite", "errread", "errwrite")))
    process.pid = ENDED_ID
    process.returncode = answer.code


def _system(answers: Sequence[Answer], _: object, command: Any) -> int:
    answer = _answer_for(answers, command, is_shell=True)
    here().on_print(answer.output)
    return answer.code << 8  # a status of `wait`


async def _run_on_trio(_: object, command: Any, **named: Any) -> Any:
    """Replace `trio.run_process`, which would wait for real descriptors."""
    if "task_status" in named:
        refuse_start("trio.run_process in a nursery", 0, None, command)
    for name in ("stdout", "stderr"):
        if named.pop(f"capture_{name}", False):
            named[name] = subprocess.PIPE
    for name in ("stdin", "deliver_cancel"):
        named.pop(name, None)
    run: Any = subprocess.run  # It never waits.
    return run(command, **{"check": True, **named})


def refuse_start(call: str, command_at: int | None, _: object, /, *args: Any, **__: object) -> NoReturn:
    """Refuse a call that has no declared answers. `command_at` is the position of its command."""
    what = "start"
    if command_at is not None and command_at < len(args):
        what = f"run {_shown(words_of(args[command_at], is_shell=False))} as"
    refuse(f"calls {call} to {what} a real process", WITHOUT_PROCESSES)


def answering(answers: Sequence[Answer]) -> dict[str, Callable[..., Any]]:
    """Return the replacements by MODULE:NAME. Each gets the real function first."""
    return {
        "subprocess:Popen.__init__": partial(_open_process, answers),
        "os:system": partial(_system, answers),
        "trio:run_process": _run_on_trio,
    }
