"""Finds every scenario that the manual or a notebook teaches, without running a simulation."""

import ast
import json
import re
from contextlib import suppress
from itertools import chain

from quorker_sim.scenario_files.scenario import shipped
from tests.support.manual import PAGES, ROOT

BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
IS_SCENARIO = re.compile(r"^ *(\[\[(plan|ops|custom)\]\]|(plan|ops|custom) = \[)", re.MULTILINE)
IMPORTS_RUN = re.compile(r"^from quorker_sim import .*\brun\b", re.MULTILINE)
MAGIC = re.compile(r"^[%!].*", re.MULTILINE)  # a line for Jupyter
PURE = {each.__name__: each for each in (range, dict, list, tuple, zip, enumerate, int, round, str, min, max)}


class Reader(ast.NodeVisitor):
    """Collects the arguments of `run`. It follows assignments, loops and calls of functions, but
    computes only plain values. An argument that it cannot compute is collected as its node."""

    def __init__(self):
        self.found, self.functions, self.names = [], {}, {"__builtins__": PURE}

    def value(self, node):
        try:
            return eval(ast.unparse(node), self.names)
        except NameError, AttributeError, TypeError:
            return node

    def bind(self, target, value):
        self.names["_value"] = value
        with suppress(NameError, AttributeError, TypeError):
            exec(f"{ast.unparse(target)} = _value", self.names)  # noqa: S102

    def loop(self, loops, body):
        if not loops:
            for node in body:
                self.visit(node)
            return
        self.visit(loops[0].iter)
        items = self.value(loops[0].iter)
        for item in [items] if isinstance(items, ast.AST) else items:
            self.bind(loops[0].target, item)
            self.loop(loops[1:], body)

    def visit_For(self, node):
        self.loop([node], node.body)

    def visit_ListComp(self, node):
        self.loop(node.generators, [node.elt])

    def visit_GeneratorExp(self, node):
        self.loop(node.generators, [node.elt])

    def visit_DictComp(self, node):
        self.loop(node.generators, [node.value])

    def visit_Assign(self, node):
        self.visit(node.value)
        self.bind(node.targets[0], self.value(node.value))

    def visit_FunctionDef(self, node):
        self.functions[node.name] = node
        if isinstance(node.body[0], ast.Return):  # It may return a scenario.
            with suppress(NameError):
                exec(ast.unparse(node), self.names)  # noqa: S102

    def visit_Call(self, node):
        self.generic_visit(node)
        name = getattr(node.func, "id", "")
        if name == "run" and getattr(node.args[0], "attr", "") != "case":  # A search has drawn a `case`.
            self.found.append(self.value(node.args[0]))
        elif function := self.functions.get(name):
            parameters = [each.arg for each in function.args.args]
            defaults = zip(reversed(parameters), reversed(function.args.defaults), strict=False)
            keywords = ((each.arg, each.value) for each in node.keywords)
            given = chain(defaults, zip(parameters, node.args, strict=False), keywords)
            self.names |= {parameter: self.value(argument) for parameter, argument in given}
            self.loop([], function.body)


def _code_of(path):
    text = path.read_text()
    if path.suffix == ".md":
        return text, BLOCK.findall(text)
    cells = [(cell["cell_type"], "".join(cell["source"])) for cell in json.loads(text)["cells"]]
    prose = "\n".join(source for _, source in cells)
    return prose, [*BLOCK.findall(prose), *(("python", source) for kind, source in cells if kind == "code")]


def taught_scenarios():
    """Return each shipped name, TOML text and dict once, with the first file that has it."""
    names, found = {path.stem for path in shipped()}, {}
    for path in [ROOT / "README.md", *PAGES, *sorted(ROOT.glob("notebooks/*.ipynb"))]:
        text, blocks = _code_of(path)
        reader = Reader()
        for language, code in blocks:
            if language == "toml" and IS_SCENARIO.search(code):
                # A single fault that names a host is part of the scenario of a user's simulation.
                is_part = "host = " in code and "simulation = " not in code
                reader.found.append(f'simulation = "bank_sim.py"\n{code}' if is_part else code)
            elif language == "python" and IMPORTS_RUN.search(text):
                reader.visit(ast.parse(MAGIC.sub("", code)))
        for scenario in [*reader.found, *sorted(names.intersection(re.findall(r"[\w-]+", text)))]:
            found.setdefault(repr(scenario), (path.name, scenario))
    return [*found.values()]
