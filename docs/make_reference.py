"""Writes docs/reference.md from the docstrings of the public API: `make reference`.

It parses the source without importing it, so it needs no framework and writes the same page on
every Python. It has everything that `quorker` exports. `FURTHER` adds types that users only get
from calls.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple, TypeAlias

ROOT: Final = Path(__file__).resolve().parent.parent
PAGE: Final = ROOT / "docs/reference.md"
ROOMS: Final = ("core", "transport", "sim", "app", "jepsen_like")
API: Final = "quorker"
FURTHER: Final[Mapping[str, Mapping[str, tuple[str, ...]]]] = {
    "What `app.node()`, `connect()`, `lock()` and `status()` give": {
        "quorker.connection_context": ("ConnectionContext",),
        "quorker.locks": ("Lock",),
        "quorker_transport.connection": ("Status",),
        "quorker_transport.network.tls": ("TlsPaths",),
    },
    "What a running job knows": {"quorker.context": ("JobContext",)},
    "Start and end of workers": {"quorker.hooks": ("WorkerHooks",)},
    "`app.monitoring`": {
        "quorker.monitoring": ("Monitoring",),
        "quorker.admin.records": (
            *("Page", "JobSummary", "JobDetails", "StateEntry", "QueueInfo", "WorkerInfo"),
            *("FetchedJob", "AwaitingJob", "LockInfo", "LimitInfo", "TaskStats", "Percentiles"),
        ),
        "quorker.batches": ("BatchInfo",),
    },
    "`app.testing()`": {"quorker.testing": ("AppUnderTest", "JobRow", "TestingStopped")},
    "Tests under faults": {
        "quorker.testing.faults": (
            *("survives", "World", "Request", "try_faults", "Tried"),
            *("each_once", "at_least_once", "no_orphans", "in_order"),
        ),
    },
    **{
        f"`{module}`": {module: names}
        for module, names in {
            "quorker.dashboard": ("asgi",),
            "quorker.contrib.flask": ("init_flask", "dashboard"),
            "quorker.contrib.django_dashboard": ("dashboard",),
            "quorker.contrib.per_process_connection": ("PerProcessConnection",),
            "quorker.contrib.django": (
                "QuorkerBackend",
                "task_options",
                "as_app_task",
                "enqueue_on_commit",
                "enqueue_on_commit_of",
            ),
            "quorker.contrib.sqlalchemy": ("enqueue_on_commit",),
        }.items()
    },
}
TYPES: Final = (
    *("quorker.values.checks", "quorker.options", "quorker.limits"),
    "quorker_transport.member.config",
)
"""Modules of types that signatures use."""
ERRORS: Final = ("quorker_core.errors", "quorker.errors")
OPTIONS: Final = {"task": "TaskOptions", "recurring": "RecurringOptions", "using": "UsingOptions"}
"""What takes options of tasks and jobs, and the `TypedDict` of them in `quorker.task_options`."""
MADE_BY_USERS: Final = {"App", "PerProcessConnection"}
INSIDE: Final = {
    *(
        "TracedApp",
        "App.gateway",
        "App.loop_of",
        "Task.job_function",
        "WorkerHooks.during_worker",
        "App.filters_for",
        "App.load_imports",
        "App.declared",
        "App.leave_gateways",
        "OpenConnection.running_tasks",
        "OpenConnection.clients",
        "Task.new_job",
        "Task.enqueue_job",
        "Task.with_options",
    ),
    *("Batch.collect", "Batch.is_open", "BatchHandle.parent_id", "HeldLock.end"),
    *("Call.job", "Call.parent", "Call.following", "Call.waiting", "Performed.packed", "Succeed.packed"),
    *(
        "Retry.policy",
        "Retry.headers",
        "Task.options",
        "QuorkerBackend.validate_task",
        "QuorkerBackend.app",
        "QuorkerBackend.check_call",
        "QuorkerBackend.check",
        "QuorkerBackend.app_task",
        "QuorkerBackend.new_connection",
        "QuorkerBackend.open_connection",
    ),
}
"""Names for other parts of quorker, which the reference leaves out."""

WIDTH: Final = 110
Function: TypeAlias = ast.FunctionDef | ast.AsyncFunctionDef
HEAD: Final = f"""# Reference

Everything that `from {API} import ...` gives, and the types that its calls return. `make reference`
writes this page from the docstrings; the [guides](../README.md#documentation) explain the use. A
method with an async twin names it: `result()`, async `aresult()`.
"""


class Found(NamedTuple):
    """A definition, its name and its module."""

    module: str
    name: str
    node: ast.stmt


# ---------------------------------------------------------------------- reading


@cache
def names(module: str) -> dict[str, ast.stmt]:
    """The top-level definitions of a module, by name. The last one counts, after its overloads."""
    inside = Path(*module.split("."))
    paths = [
        ROOT / room / tail for room in ROOMS for tail in (inside.with_suffix(".py"), inside / "__init__.py")
    ]
    (path,) = [path for path in paths if path.exists()]
    return dict(_named(ast.parse(path.read_text()).body))


def _named(body: Iterable[ast.stmt]) -> Iterator[tuple[str, ast.stmt]]:
    for node in body:
        match node:
            case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
                yield name, node
            case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name)):
                yield name, node
            case ast.ImportFrom(names=aliases):
                yield from ((alias.asname or alias.name, node) for alias in aliases)
            case ast.If(body=inner) | ast.Try(body=inner):
                yield from _named(inner)
            case _:
                pass


def find(module: str, name: str) -> Found | None:
    """The definition behind a name of a module; None outside of quorker."""
    node = names(module).get(name)
    if not isinstance(node, ast.ImportFrom):
        return None if node is None else Found(module, name, node)
    origin = node.module or ""
    return find(origin, name) if origin.startswith("quorker") else None


def exported() -> list[str]:
    """In the order in which `quorker` imports them, so that related names are together."""
    listed = names(API)["__all__"]
    assert isinstance(listed, ast.Assign)
    public = ast.literal_eval(listed.value)
    assert set(public) <= set(names(API))
    return [name for name in names(API) if name in public]


def value_of(module: str, node: ast.expr) -> str:
    """The source of a default, or the value of its constant."""
    constant = find(module, node.id) if isinstance(node, ast.Name) else None
    value = getattr(constant.node, "value", None) if constant else None
    is_plain = isinstance(value, ast.expr) and not any(
        isinstance(each, (ast.Name, ast.Call)) for each in ast.walk(value)
    )
    return unparsed(value if is_plain else node)


# ---------------------------------------------------------------------- writing


def unparsed(node: ast.AST | None) -> str:
    """The source of an annotation."""
    source = "" if node is None else ast.unparse(node).replace("builtins.", "")
    return re.sub(r"'([^'\"]*)'", r'"\1"', source)


def parameters(module: str, given: ast.arguments) -> Iterator[str]:
    """The source of each parameter, without self."""

    def one(argument: ast.arg, default: ast.expr | None, stars: str = "") -> str:
        kind = f": {unparsed(argument.annotation)}" if argument.annotation else ""
        return f"{stars}{argument.arg}{kind}" + ("" if default is None else f" = {value_of(module, default)}")

    positional = [*given.posonlyargs, *given.args]
    defaults = [None] * (len(positional) - len(given.defaults)) + given.defaults
    for place, (argument, default) in enumerate(zip(positional, defaults, strict=True), 1):
        if argument.arg != "self":
            yield one(argument, default)
            if place == len(given.posonlyargs):
                yield "/"
    if given.vararg is not None:
        yield one(given.vararg, None, "*")
    elif given.kwonlyargs:
        yield "*"
    yield from map(one, given.kwonlyargs, given.kw_defaults)
    if given.kwarg is not None:
        yield re.sub(r"Unpack\[(\w+)\]", r"\1", one(given.kwarg, None, "**"))


def signature(module: str, function: Function, name: str = "") -> str:
    """`name(parameters) -> result` in bold, or a block of several lines when it is long."""
    returns = f" -> {unparsed(function.returns)}" if function.returns and not name else ""
    pieces = list(parameters(module, function.args))
    line = f"{name or function.name}({', '.join(pieces)}){returns}"
    if len(line) <= WIDTH:
        return f"**`{line}`**"
    lines = ["   "]
    for piece in pieces:
        if len(lines[-1]) + len(piece) > WIDTH:
            lines.append("   ")
        lines[-1] += f" {piece},"
    return "\n".join(["```python", f"{name or function.name}(", *lines, f"){returns}", "```"])


def doc(node: ast.AST) -> str:
    assert isinstance(node, (ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef))
    return ast.get_docstring(node) or ""


def decorators(node: ast.ClassDef | Function) -> str:
    return " ".join(map(ast.unparse, node.decorator_list))


def members(module: str, owner: ast.ClassDef) -> Iterator[str]:
    """Properties and methods with a docstring. Async twins are named with their plain method."""
    inside = dict(_named(owner.body))
    for name, node in inside.items():
        if f"{owner.name}.{name}" in INSIDE or not isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            continue
        text = doc(node)
        is_public = not name.startswith("_") or name == "__call__"
        if not text or not is_public or text.startswith(f"Like `{name.removeprefix('a')}`"):
            continue
        if "property" in decorators(node) and node.returns is not None:
            yield f"**`{name}: {unparsed(node.returns)}`** {text}"
        else:
            written = signature(module, node)
            twin = f"async `a{name}()`" if f"a{name}" in inside else ""
            yield written + ("\n" if written.endswith("```") else ", ") + twin if twin else written
            yield text


def fields(owner: ast.ClassDef) -> str:
    """The declared fields of a record, without those that its repr omits."""
    if not re.search(r"dataclass|record", decorators(owner)):
        return ""
    lines = [
        unparsed(each).partition(" = field(")[0]
        for each in owner.body
        if isinstance(each, ast.AnnAssign)
        and f"{owner.name}.{unparsed(each.target)}" not in INSIDE
        and not re.match(r"_|.*repr=False", unparsed(each))
    ]
    return "\n".join(["```python", *lines, "```"]) if lines else ""


def written_class(module: str, owner: ast.ClassDef) -> Iterator[str]:
    bases = [name for name in map(unparsed, owner.bases) if name not in INSIDE]
    ours = [base for base in bases if re.fullmatch(r"\w+", base) and find(module, base)]
    yield f"### {owner.name}" + (f" ({', '.join(ours)})" if ours else "")
    yield doc(owner)
    yield fields(owner)
    start = dict(_named(owner.body)).get("__init__")
    if owner.name in MADE_BY_USERS and isinstance(start, ast.FunctionDef):
        yield signature(module, start, owner.name)
    yield from members(module, owner)


def written(definition: Found) -> Iterator[str]:
    """The paragraphs about one name."""
    module, name, node = definition
    match node:
        case ast.ClassDef():
            yield from written_class(module, node)
        case ast.FunctionDef() | ast.AsyncFunctionDef():
            yield f"### {name}"
            yield doc(node)
            yield signature(module, node)
        case ast.AnnAssign(value=ast.Call(func=ast.Name(id=maker), args=[], keywords=[])):
            yield f"### {name}"
            yield from list(written(found(module, maker)))[1:]
        case ast.AnnAssign(value=ast.expr() as value) | ast.Assign(value=value):
            yield f"### {name}"
            yield f"`{unparsed(value)}`"
        case _:
            raise AssertionError(f"{module}.{name}: what is a {type(node).__name__} to a reader?")


def errors() -> Iterator[str]:
    yield "## Errors"
    lines = ["| error | from | is a | when |", "|---|---|---|---|"]
    for module in ERRORS:
        home = API if module.startswith(f"{API}.") else module
        for name, node in names(module).items():
            if isinstance(node, ast.ClassDef):
                bases = ", ".join(f"`{unparsed(base)}`" for base in node.bases)
                lines.append(f"| `{name}` | `{home}` | {bases} | {' '.join(doc(node).split())} |")
    yield "\n".join(lines)


def options() -> Iterator[str]:
    """One table of all options: each is declared once, in one of the bases of what takes it."""
    yield "## Options of tasks and jobs"
    yield "`@app.task(...)`, `@app.recurring(...)` and `task.using(...)` take these keywords."
    yield doc(found("quorker.task_options", "UsingOptions").node)
    takers: dict[str, list[str]] = {}
    for taker, name in OPTIONS.items():
        for row in option_rows("quorker.task_options", name):
            takers.setdefault(row, []).append(taker)
    rows = [row.format(", ".join(names)) for row, names in takers.items()]
    yield "\n".join(["| option | for | meaning |", "|---|---|---|", *rows])


def option_rows(module: str, name: str) -> Iterator[str]:
    """Those of the bases first. `{}` stands for who takes the option."""
    definition = found(module, name)
    owner = definition.node
    assert isinstance(owner, ast.ClassDef)
    for base in owner.bases:
        if find(definition.module, unparsed(base)):
            yield from option_rows(definition.module, unparsed(base))
    for key, text in pairwise(owner.body):
        if isinstance(key, ast.AnnAssign) and isinstance(text, ast.Expr):
            meaning = " ".join(ast.literal_eval(text.value).split())
            kind = unparsed(key.annotation).removesuffix(" | None").replace("|", r"\|")
            cells = f"`{unparsed(key.target)}`: `{kind}`", "{}", meaning.replace("{", "{{").replace("}", "}}")
            yield f"| {' | '.join(cells)} |"


def aliases(text: str, modules: Iterable[str]) -> Iterator[str]:
    """Type aliases that signatures use."""
    yield "## Types in signatures"
    lines = {"": "| name | stands for |\n|---|---|"}
    for module in modules:
        for name, node in names(module).items():
            value = getattr(node, "value", None)
            is_type = isinstance(node, ast.Assign) or "TypeAlias" in unparsed(
                getattr(node, "annotation", None)
            )
            if is_type and not isinstance(value, ast.Call) and re.search(rf": .*\b{name}\b", text):
                lines[name] = f"| `{name}` | `{unparsed(value).replace('|', chr(92) + '|')}` |"
    yield "\n".join(lines.values())


def documented() -> Iterator[tuple[str, list[Found]]]:
    """The definitions under each heading."""
    yield f"`{API}`", [found(API, name) for name in exported()]
    for title, modules in FURTHER.items():
        yield title, [found(module, name) for module, wanted in modules.items() for name in wanted]


def found(module: str, name: str) -> Found:
    definition = find(module, name)
    assert definition is not None, f"{module}.{name} is defined nowhere"
    return definition


def reference() -> str:
    """The whole page."""
    parts, modules = [HEAD.strip()], list(TYPES)
    for title, definitions in documented():
        parts.append(f"## {title}")
        for each in definitions:
            if each.module not in ERRORS:
                parts += written(each)
                modules.append(each.module)
        parts += options() if title == f"`{API}`" else ()
    parts += errors()
    parts += aliases("\n".join(parts), dict.fromkeys(modules))
    return "\n\n".join(part for part in parts if part) + "\n"


if __name__ == "__main__":
    PAGE.write_text(reference())
