"""What messages, help texts and docs name exists: commands, options, variables, settings, calls."""

import ast
import inspect
import re
import shlex
import typing
from functools import cache, reduce
from operator import getitem
from pathlib import Path
from unittest.mock import Mock

import pytest

import pytest_quorker_sim
import quorker
import quorker_sim
from quorker import App, machines, monitoring, options, steps, task_options
from quorker.body_scope import DurableCalls
from quorker.cli import celery_words
from quorker.cli.program import program
from quorker.testing import AppUnderTest, survives
from quorker_sim.campaigns.__main__ import program as campaigns
from tests.support import manual

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
SOURCES = [
    path for part in ("app", "core", "transport", "sim") for path in sorted((ROOT / part).rglob("*.py"))
]
DOCUMENTS = [*sorted(ROOT.glob("*.md")), *manual.PAGES_AND_DECISIONS]
MATERIAL = [path for path in sorted((ROOT / "deploy").rglob("*")) if path.is_file()]

COMMAND = re.compile(r"(`|\$ |^)?\bquorker (\w[^`\n|&;#]*)", re.MULTILINE)
OPTION = re.compile(r"(?<![\w/.-])--[a-z][a-z-]*[a-z]\b")
ALONE = re.compile(r"`(--[^`\n]+)`")
VARIABLE = re.compile(r"\bQUORKER_[A-Z_]+[A-Z]\b")
CLASSES = "|".join(name for name in (*quorker.__all__, *quorker_sim.__all__) if name[0].isupper())
OUR_CALL = re.compile(rf"(?<![\w.])(?:app\.\w+|{CLASSES})\(([^()]*)")
KEYWORD = re.compile(r"(?:^|,\s+)([a-z_]+)=")
LONE_SETTING = re.compile(r"`([a-z_]+)=(?!=)")
CALL = re.compile(r"\bapp((?:\.[a-z_]+)+)\(")
UPGRADE_STEPS = re.compile(r"\n### Upgrade steps\n.*?(?=\n###? )", re.DOTALL)

OF_OTHERS = {
    "--autogenerate": "alembic",
    "--backend": "manage.py quorker",
    "--clear-groups": "setpriv",
    "--collect-only": "pytest",
    "--create": "pg_dump",
    "--editable": "pip",
    "--help": "all commands",
    "--keep": "the beginning of --keep-failed and others",
    "--locale": "initdb",
    "--no-owner": "pg_dump",
    "--no-privileges": "pg_dump",
    "--no-sync": "initdb",
    "--out": "quorker_jepsen_like.chaos",
    "--preload": "gunicorn",
    "--pythonpath": "manage.py",
    "--regid": "setpriv",
    "--reuid": "setpriv",
    "--seconds": "bench/",
    "--skip-checks": "manage.py migrate",
    "--settings": "manage.py",
    "--version": "quorker itself",
    "--wal-segsize": "initdb",
    "--with-scheduler": "rq",
    "--worker-class": "gunicorn",
}


@cache
def texts_of(path):
    """Return the strings and docstrings of a Python file, with X for each inserted value, or the
    whole text of another file. The upgrade steps of this version and of the last release name what
    is gone, and are left out."""
    if path.name == "CHANGELOG.md":
        return [UPGRADE_STEPS.sub("", path.read_text(), count=2)]
    if path.suffix != ".py":
        return [path.read_text()]
    found, parts = [], set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.JoinedStr):
            parts.update(id(each) for each in ast.walk(node))
            found.append(
                "".join(each.value if isinstance(each, ast.Constant) else "X" for each in node.values)
            )
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in parts:
            found.append(node.value)
    return found


def app_of(words):
    return reduce(getitem, words, program)


def arguments_of(words):
    app = app_of(words)
    return () if app.default_command is None else tuple(app.assemble_argument_collection())


@cache
def commands():
    """The options of each command, by its words."""
    found, left = {}, [()]
    while left:
        words = left.pop()
        found[words] = {name for each in arguments_of(words) for name in each.names if name.startswith("-")}
        left += [(*words, name) for name in app_of(words) if not name.startswith("-")]
    return found


def unknown_commands(text):
    """Commands that do not exist, or lack an option that they are given."""
    for found in COMMAND.finditer(text):
        try:
            rest = shlex.split(found[2])
        except ValueError:  # shlex fails on a lone apostrophe
            rest = found[2].split()
        words = ()
        while rest and (*words, rest[0]) in commands():
            words = (*words, rest.pop(0))
        if is_group := not commands()[words]:
            # Otherwise it may be the beginning of a sentence.
            is_code = found[1] or (found[1] == "" and words)
            if is_code and rest and re.fullmatch("[a-z-]+", rest[0]):
                yield found[0]
        known = {*commands()[words], "--help"}
        yield from (
            f"{found[0]}: {each}"
            for each in OPTION.findall(" ".join(rest))
            if each not in known and not is_group
        )


def test_options_with_the_same_help_text_have_the_same_name():
    names = {}
    for words in commands():
        for each in arguments_of(words):
            if each.names[0].startswith("--") and each.parameter.help:
                names.setdefault(each.parameter.help, set()).add(each.names[0])
    assert {text: found for text, found in names.items() if len(found) > 1} == {}


@cache
def known_options():
    parser = Mock()
    pytest_quorker_sim.pytest_addoption(parser)
    of_pytest = {call.args[0] for call in parser.getgroup().addoption.call_args_list}
    verbs = [campaigns[name] for name in campaigns if not name.startswith("-")]
    of_campaigns = {
        name for verb in verbs for each in verb.assemble_argument_collection() for name in each.names
    }
    return set().union(*commands().values(), of_pytest, of_campaigns, OF_OTHERS)


def unknown_options(text):
    return [option for option in OPTION.findall(text) if option not in known_options()]


@cache
def variables():
    """Return the environment variables of options, and those that the code reads by name."""
    names = {name for found in commands().values() for name in found}
    of_options = {"QUORKER_" + name.removeprefix("--").replace("-", "_").upper() for name in names}
    code = [*SOURCES, *(ROOT / "tests").rglob("*.py"), *(ROOT / "jepsen_like").rglob("*.py")]
    read = re.compile(
        r"environ(?:\.get\(|\[)\"(QUORKER_\w+)|^\w+(?:: Final)? = \"(QUORKER_\w+)\"$", re.MULTILINE
    )
    return of_options | {
        name for path in code for pair in read.findall(path.read_text()) for name in pair if name
    }


@cache
def settings():
    """The names of all parameters and options of the public API."""
    found = set()
    public = [getattr(module, name) for module in (quorker, machines, quorker_sim) for name in module.__all__]
    for each in [*public, AppUnderTest, DurableCalls, survives]:
        members = vars(each).values() if inspect.isclass(each) else ()
        for function in filter(callable, (each, *members)):
            try:
                found |= inspect.signature(function).parameters.keys()
            except TypeError, ValueError:  # a type alias or a function written in C has no signature
                continue
    for module in (monitoring, options, steps, task_options):
        found |= {
            name
            for each in vars(module).values()
            if typing.is_typeddict(each)
            for name in each.__annotations__
        }
    return found


def unknown_settings(text):
    """Keyword arguments that a call of quorker's API does not take."""
    return [
        name for call in OUR_CALL.findall(text) for name in KEYWORD.findall(call) if name not in settings()
    ]


@cache
def words_of_the_code():
    files = {*SOURCES, *(ROOT / "tests").rglob("*.py")} - {Path(__file__).resolve()}
    return {word for path in files for word in re.findall(r"\w+", path.read_text())}


def misspelled_settings(text):
    """A setting outside of a call may be another library's, so any word of the code or of the tests
    passes."""
    return [name for name in LONE_SETTING.findall(text) if name not in words_of_the_code()]


def unknown_calls(text):
    if "app = FastAPI(" in text or "app = Flask(" in text:
        text = text.replace("@app.get(", "")
    for names in CALL.findall(text):
        found = App("shop")
        for name in names.split(".")[1:]:
            found = getattr(found, name, None)
        if found is None:
            yield f"app{names}"


def shown(paths, find):
    return [
        f"{path.relative_to(ROOT)}: {name}"
        for path in paths
        for text in texts_of(path)
        for name in find(text)
    ]


def test_commands_mentioned_in_docs_and_source_exist():
    assert len(commands()) > 50
    assert shown([*SOURCES, *DOCUMENTS, *MATERIAL], unknown_commands) == []


def test_command_line_options_mentioned_in_docs_and_source_exist():
    """This checks options that a page names on their own. A line about another program may have
    that program's options."""
    of_celery = {f"app/quorker/cli/celery_words.py: {word}" for word in celery_words._INSTEAD}
    assert set(shown(SOURCES, unknown_options)) <= of_celery
    assert shown(DOCUMENTS, lambda text: unknown_options(" ".join(ALONE.findall(text)))) == []


def test_environment_variables_mentioned_in_docs_and_source_exist():
    found = shown(
        [*SOURCES, *DOCUMENTS, *MATERIAL],
        lambda text: [name for name in VARIABLE.findall(text) if name not in variables()],
    )
    assert found == []


def test_settings_and_functions_mentioned_in_docs_and_source_exist():
    of_other_products = {"CHANGELOG.md", "celery.md", "comparison.md", "migrate.md"}
    pages = [path for path in DOCUMENTS if path.name not in of_other_products]
    assert shown([*SOURCES, *pages], unknown_settings) == []
    assert shown(pages, misspelled_settings) == []
    assert shown([*SOURCES, *DOCUMENTS], unknown_calls) == []


@pytest.mark.parametrize(
    ("find", "text"),
    [
        (unknown_commands, "run `quorker members ls`"),
        (unknown_commands, "run `quorker member list`"),
        (unknown_commands, "$ quorker job ls --newest"),
        (unknown_options, "give --tls-cert"),
        (unknown_settings, "write @app.task(timeout=5, retries=3)"),
        (misspelled_settings, "pass `uniqe_for=60`"),
        (unknown_calls, "call app.queue.purge(...)"),
    ],
)
def test_checks_detect_names_that_do_not_exist(find, text):
    assert list(find(text))


@pytest.mark.parametrize("module", [quorker, machines, quorker_sim])
def test_annotations_of_each_public_class_can_be_evaluated(module):
    """Editors and `help` read the signatures."""
    for each in filter(inspect.isclass, (getattr(module, name) for name in module.__all__)):
        for method in filter(inspect.isfunction, [*vars(each).values()]):
            assert inspect.signature(method) is not None
