"""Lists the procedures in their order, and compares them with what the product has.

The manual, the command line and the dashboard are enumerated, so a new section, command or route is
reported until a procedure has it. `left_out_in_source` reads the procedures without running them.
`uncalled` checks after a whole run that the calls were really made.
"""

import ast
import inspect
import re
from collections.abc import Iterable, Iterator, Sequence
from types import FunctionType
from typing import Any, Final

from cyclopts import App as Program
from starlette.routing import BaseRoute, Mount, Route

from quorker.cli.program import program
from quorker.dashboard.guard import Access
from quorker.dashboard.site import make_site
from quorker.telemetry.monitor import Monitor
from quorker_jepsen_like.rehearsal import commands, operations, routes, runbook
from quorker_jepsen_like.rehearsal.manual import Manual, left_out, select
from quorker_jepsen_like.rehearsal.on_call import Procedure


def _procedures_of(module: object) -> list[Procedure]:
    return [each for each in vars(module).values() if isinstance(each, Procedure)]


# The manual's commands name the members 1 to 3, so the procedures that change them come last.
_FIRST: Final = (operations.upgrade,)
_LAST: Final = (
    operations.move_all_members,
    operations.move_member,
    operations.replace_dead_member,
    operations.back_up_and_restore,
    operations.recover_from_lost_majority,
    runbook.free_disk_space,
    operations.restore_paused,
)
_ALL: Final = [each for module in (commands, routes, runbook, operations) for each in _procedures_of(module)]
PROCEDURES: Final = (*_FIRST, *(each for each in _ALL if each not in (*_FIRST, *_LAST)), *_LAST)

NOT_PROCEDURES: Final = {
    "operate/plan.md#high-availability-how-many-members": "It gives advice, and no steps.",
    "operate/plan.md#split-brain-and-network-partitions": "It gives no steps.",
    "operate/plan.md#hosting-requirements": "It gives advice, and no steps.",
    "operate/plan.md#ports-and-firewall-rules": "It concerns the network around the cluster.",
    "operate/plan.md#run-on-heroku-aws-and-other-cloud-platforms": "It gives advice, and no steps.",
    "operate/plan.md#supported-operating-systems-linux-macos-and-windows": "tests/platforms checks it.",
    "operate/plan.md#run-it-as-a-service": "The campaign deploy-test runs the files of deploy/.",
    "operate/plan.md#how-much-disk-space-a-member-needs": "It gives figures, and no steps.",
    "operate/plan.md#limits": "It lists limits of the page's procedures.",
    "operate/members.md#limits": "It lists limits of the page's procedures.",
    "operate/upgrade.md#skip-releases": "It needs downtime, so tests/e2e/upgrades carries it out.",
    "operate/backup.md#limits": "It lists limits of the page's procedures.",
    "operate/security.md#connect-without-a-secret-on-one-machine": "It needs no step.",
    "operate/security.md#limits": "It lists limits of the page's procedures.",
    "runbook.md#snapshot_failing": "The remedy is a change of a state machine's code.",
    "runbook.md#migration_failed": "The remedy is a change of a state machine's code.",
    "runbook.md#state_large": "The remedy is a change of a state machine's data.",
    "runbook.md#overloaded": "The remedy is a change of the app.",
}
"""These sections print no command, and the rehearsal has nothing to do for them."""
FIRST_STARTS: Final = ("operate/plan.md#run-three-members", "operate/plan.md#choose-a-topology")
"""These sections start a new cluster, whereas the rehearsal operates an aged one.
tests/project/test_code_in_docs.py runs the first one's script, and test_printed_blocks.py parses
the second one's block."""
SERVICES: Final = ("quorker worker", "quorker dashboard")  # They run beside the procedures.


def all_commands(group: Program = program, name: str = "quorker") -> Iterator[str]:
    if group.default_command is not None and group is not program:
        yield name
    for word in group:
        if not word.startswith("-"):
            yield from all_commands(group[word], f"{name} {word}")


def all_routes() -> list[str]:
    unused: Any = None  # The dashboard uses its connection only in a request.
    site = make_site(unused, unused, Access("token"))
    return [*_routes_below("", site.routes), *(f"GET {path}" for path in Monitor("").pages)]


def _routes_below(prefix: str, found: Sequence[BaseRoute]) -> Iterator[str]:
    for route in found:
        if isinstance(route, Route):
            methods = sorted((route.methods or set[str]()) - {"HEAD"})
            yield from (f"{method} {prefix}{route.path_format}" for method in methods)
        else:
            assert isinstance(route, Mount)
            yield from (
                _routes_below(route.path, route.routes) if route.routes else [f"GET {route.path_format}"]
            )


def uncalled(lines: Iterable[str], requests: Iterable[str]) -> list[str]:
    """Return the commands that none of the `lines` calls, and the routes without a request."""
    known = sorted(all_commands(), key=len, reverse=True)
    pattern = re.compile(f"(?:{'|'.join(known)})(?![\\w.-])")
    called = {*requests, *(command for line in lines for command in pattern.findall(line))}
    return [each for each in (*known, *all_routes()) if each not in called]


def left_out_in_source(manual: Manual, procedures: Sequence[Procedure] = PROCEDURES) -> list[str]:
    """Return the sections, printed commands, commands and routes that the procedures lack."""
    claimed = {*NOT_PROCEDURES, *FIRST_STARTS, *(section for each in procedures for section in each.sections)}
    if gone := sorted(claimed - manual.keys()):
        return [f"the manual has no section {section}" for section in gone]
    problems = [f"no procedure has the section {section}" for section in manual if section not in claimed]
    problems += [f"{section} prints commands" for section in NOT_PROCEDURES if manual[section]]
    texts = list(SERVICES)
    for each in procedures:
        nodes = list(_nodes_of(each.steps))
        selected = list[str]()
        for start in _selections(nodes):
            try:
                selected.append(select(each.printed(manual), start))
            except LookupError as error:
                problems.append(f"{each.name}: {error}")
        problems += [f"{each.name} leaves out `{line}`" for line in left_out(each.printed(manual), selected)]
        texts += [*selected, *(str(node.value) for node in nodes if isinstance(node, ast.Constant))]
    return problems + [f"no procedure calls {each}" for each in uncalled(texts, texts)]


def _nodes_of(function: object) -> Iterator[ast.AST]:
    """Yield the syntax of a function, and of the functions of its module that it names."""
    assert isinstance(function, FunctionType)
    (definition,) = ast.parse(inspect.getsource(function)).body
    for node in ast.walk(definition):
        yield node
        named = function.__globals__.get(node.id) if isinstance(node, ast.Name) else None
        if isinstance(named, FunctionType) and named.__module__ == function.__module__:
            yield from _nodes_of(named)


def _selections(nodes: Iterable[ast.AST]) -> Iterator[str]:
    """Yield the beginnings by which `operator.follow` and `operator.printed` select commands."""
    for node in nodes:
        match node:
            case ast.Call(ast.Attribute(attr="follow" | "printed"), [ast.Constant(str(start)), *_]):
                yield start
            case _:
                pass
