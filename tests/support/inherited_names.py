"""Finds the private names that our classes use or override in the classes of other libraries.

Only the real base class shows whose `self._name` is. So this imports the given files, and runs as a
program, because it has to configure Django.
"""

import ast
import inspect
import json
import re
import sys
from functools import cache
from importlib import import_module
from pathlib import Path
from types import resolve_bases
from typing import TypeVar


def inherited_names(source, namespace):
    """`namespace` returns the globals of the module that has this source."""
    found = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ClassDef) and node.bases and (names := _private_names(node)):
            known = namespace() | {each.name: TypeVar(each.name) for each in node.type_params}
            bases = resolve_bases(tuple(eval(ast.unparse(each), known) for each in node.bases))
            kinds = {kind for base in bases for kind in base.__mro__ if "quorker" not in kind.__module__}
            found |= names & set().union(*map(_names_of, kinds))
    return found


def _private_names(node):
    return set(re.findall(r"(?:\.|def |^    )(_[A-Za-z]\w*)", ast.unparse(node), re.MULTILINE))


@cache
def _names_of(kind):
    """Return the attributes of a class, and those that its methods use."""
    methods = map(inspect.unwrap, filter(inspect.isfunction, vars(kind).values()))
    return {*vars(kind)}.union(*[each.__code__.co_names for each in methods if inspect.isfunction(each)])


def _names_in(file):
    parts = file.relative_to(Path.cwd()).with_suffix("").parts[1:]
    return sorted(inherited_names(file.read_text(), lambda: vars(import_module(".".join(parts)))))


if __name__ == "__main__":
    import django.conf

    django.conf.settings.configure()
    django.setup()
    print(json.dumps({file: _names_in(Path(file)) for file in sys.argv[1:]}))
