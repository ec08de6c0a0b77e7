"""Runs the Python of a documentation page in the working directory: `run_page.py
docs/jobs/tasks.md`.

Blocks with definitions form a module, which can import itself as `tasks`. Tests in it get an
`app.testing()`, unless they take nothing. Those marked `# fails` do, as the page shows. Other
blocks run in order while the app is connected, async ones on trio and on asyncio. A comment behind
an expression says its value, or what it raises: `job.result()  # raises JobFailed: no way`.
"""

import ast
import asyncio
import importlib
import inspect
import io
import re
import sys
import tokenize
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

import quorker
import quorker.testing

BLOCK = re.compile(r"^```python\n(.*?)^```$", re.MULTILINE | re.DOTALL)
DEFINITIONS = (ast.Import, ast.ImportFrom, ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)
OPENS = re.compile(r"\bapp\.(node|connect|testing)\(")
RAISES = re.compile(r"raises (\w+)(?:: (.+))?")
LINE = re.compile(r"\w+\.py:\d+")
VALUE = re.compile(r"""['"\d\[({-]|(True|False|None)$""")


class Checks(ast.NodeTransformer):
    """Turns expressions with a comment that says their value or error into assertions."""

    def __init__(self, source):
        tokens = tokenize.generate_tokens(io.StringIO(source).readline)
        self.comments = {
            token.start[0]: token.string[2:] for token in tokens if token.type == tokenize.COMMENT
        }

    def visit_With(self, node):
        self.generic_visit(node)
        return self.raising(node, self.comments.get(node.lineno, "")) or node

    def visit_Expr(self, node):
        comment = self.comments.get(node.end_lineno, "")
        if not VALUE.match(comment):
            return self.raising(node, comment) or node
        (checked,) = ast.parse(f"check(None, {comment})").body
        checked.value.args[0] = node.value
        return ast.fix_missing_locations(ast.copy_location(checked, node))

    def raising(self, node, comment):
        if found := RAISES.fullmatch(comment):
            text = re.escape(found[2]) if found[2] else None
            (checked,) = ast.parse(f"with raises({found[1]}, match={text!r}): pass").body
            checked.body = [node]
            return ast.fix_missing_locations(ast.copy_location(checked, node))
        return None


def check(value, expected):
    assert value == expected, f"{value!r}, but the page says {expected!r}"


def run_example(tree, page, names):
    code = compile(tree, page, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if code.co_flags & inspect.CO_COROUTINE:

        async def example():
            await eval(code, names)

        run_async(example)
    else:
        exec(code, names)  # noqa: S102  # the code comes from our own docs


def run_async(function):
    trio.run(function)
    asyncio.run(function())


def run_tests(module, page):
    for test in [test for name, test in vars(module).items() if name.startswith("test_")]:
        if f"def {test.__name__}(world: World) -> None:  # fails" in page:
            with pytest.raises(AssertionError) as caught:
                test()
            assert LINE.sub("", caught.value.__notes__[0]) in LINE.sub("", page), caught.value.__notes__[0]
        elif not inspect.signature(test).parameters:
            test()
        elif inspect.iscoroutinefunction(test):

            async def example(test=test):
                with module.app.testing() as under_test:
                    await test(under_test)

            run_async(example)
        else:
            with module.app.testing() as under_test:
                test(under_test)


def run(page):
    text = Path(page).read_text()
    definitions, examples = [], []
    for block in BLOCK.finditer(text):
        tree = ast.parse(block[1])
        if any(isinstance(node, DEFINITIONS) for node in tree.body):
            definitions.append(block[1])
        else:
            tree = Checks(block[1]).visit(tree)
            examples.append((block[1], ast.increment_lineno(tree, text.count("\n", 0, block.start(1)))))
    Path("page.py").write_text("\n".join(definitions))
    sys.path.insert(0, "")
    Path("tasks.py").write_text("import sys\n\nsys.modules[__name__] = sys.modules['page']\n")
    if "@survives" in text:
        # Fewer runs than the default, because the tests run many pages.
        quorker.testing.survives.__kwdefaults__["runs"] = 50
    module = importlib.import_module("page")
    run_tests(module, text)
    names = {
        **{name: getattr(quorker, name) for name in quorker.__all__},
        **vars(module),
        "check": check,
        "raises": pytest.raises,
    }
    with ExitStack() as stack:
        for source, tree in examples:
            if OPENS.search(source):
                stack.close()
            elif not module.app.is_connected:
                stack.enter_context(module.app.node("data", profile="fast"))
            run_example(tree, page, names)


if __name__ == "__main__":
    run(sys.argv[1])
    print("all of it ran")
