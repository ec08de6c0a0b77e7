"""Replaces the code of functions by code that calls a probe. No file changes.

The function objects stay the same, so handler tables and imported names also get the new code.
"""

import ast
import gc
from collections.abc import Generator, Iterator, Mapping
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path
from types import CodeType, FunctionType
from typing import Final, TypeAlias

import quorker_core

CORE: Final = Path(quorker_core.__file__).parent
AROUND_CORE: Final = {"transport": "quorker_transport", "app": "quorker"}
"""The path of a file outside the core begins with one of these names for its package."""
PLACEHOLDER: Final = "<probe>"
"""Stands for the probe object in a syntax tree, which can hold only literals. The object replaces
this text in the compiled code."""

Place: TypeAlias = tuple[str, str, int]
"""Identifies a function by its file, its qualified name and its first line."""


def core_files() -> list[str]:
    """Return the paths of the core's modules, such as `raft/log.py`."""
    return sorted(path.relative_to(CORE).as_posix() for path in CORE.rglob("*.py"))


def _package_and_rest(file: str) -> tuple[str, str]:
    top, _, rest = file.partition("/")
    return (AROUND_CORE[top], rest) if top in AROUND_CORE else ("quorker_core", file)


def path_of(file: str) -> Path:
    """Return where a file such as `raft/log.py` or `transport/grants.py` is installed."""
    package, rest = _package_and_rest(file)
    return Path(import_module(package).__path__[0], rest)


def parse(file: str) -> ast.Module:
    return ast.parse(path_of(file).read_text(encoding="utf-8"))


def functions_in(node: ast.AST, prefix: str = "") -> Iterator[tuple[str, ast.FunctionDef]]:
    """Yield each function below `node`, with a name such as `RaftLog.append`."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.FunctionDef):
            yield prefix + child.name, child
        if isinstance(child, ast.FunctionDef | ast.ClassDef):
            yield from functions_in(child, f"{prefix}{child.name}.")
        elif not isinstance(child, ast.expr):
            yield from functions_in(child, prefix)


def probe_call(method: str, *arguments: ast.expr | str | bool) -> ast.Call:
    """Return an expression that calls a method of the probe."""
    values = [each if isinstance(each, ast.expr) else ast.Constant(each) for each in arguments]
    return ast.Call(ast.Attribute(ast.Constant(PLACEHOLDER), method, ast.Load()), values, [])


def compile_functions(trees: Mapping[str, ast.Module], probe: object) -> dict[Place, CodeType]:
    """Compile the changed syntax trees of these files, and return the code of their functions."""
    for file in trees:
        module = "/".join(_package_and_rest(file)).removesuffix(".py").removesuffix("/__init__")
        import_module(module.replace("/", "."))
    return compile_files({path_of(file): tree for file, tree in trees.items()}, probe)


def compile_files(trees: Mapping[Path, ast.Module], probe: object) -> dict[Place, CodeType]:
    """Return the code of the functions in the changed syntax trees of these files."""
    found: dict[Place, CodeType] = {}

    def link(value: object) -> object:
        if not isinstance(value, CodeType):
            return probe if isinstance(value, str) and value == PLACEHOLDER else value
        code = value.replace(co_consts=tuple(map(link, value.co_consts)))
        if code.co_name.isidentifier():  # Skip lambdas, because two of them may be on the same line.
            found[_place(code)] = code
        return code

    for path, tree in trees.items():
        link(compile(ast.fix_missing_locations(tree), path, "exec", dont_inherit=True))
    return found


def _place(code: CodeType) -> Place:
    return code.co_filename, code.co_qualname, code.co_firstlineno


@contextmanager
def installed(codes: Mapping[Place, CodeType]) -> Generator[None]:
    """Replace the code of the functions at these source locations during the block."""
    gc.unfreeze()  # `get_objects` omits frozen objects.
    functions = [each for each in gc.get_objects() if type(each) is FunctionType]
    originals = {each: each.__code__ for each in functions if _place(each.__code__) in codes}
    try:
        for function, code in originals.items():
            function.__code__ = codes[_place(code)]
        yield
    finally:
        for function, code in originals.items():
            function.__code__ = code
