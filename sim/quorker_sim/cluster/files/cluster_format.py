"""Reads, writes and checks the files and tokens of quorker's cluster.

A failure of a `Simulation` that 0.5.0 or earlier has saved runs with `cold_start = true`. Its
network is bad from the start of the run, and its times count from there, as when it was found.
"""

from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from difflib import get_close_matches
from pathlib import Path
from typing import Final, cast

from quorker_core.errors import InvalidInput
from quorker_core.jobs.commands.bounds import FIRST_LEVEL
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import DURATION_MAX_NS, Fault
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import UsersSimulation
from quorker_sim.cases.units import Table, duration_text, is_list
from quorker_sim.cluster.cases.coverage import NOTED
from quorker_sim.cluster.cases.deployments.values import advice
from quorker_sim.cluster.cases.deployments.vocabulary import CLUSTER, SEARCH_SETTINGS
from quorker_sim.cluster.cases.operations import patience_of
from quorker_sim.cluster.cases.oracle_names import ORACLES
from quorker_sim.cluster.cases.subjects import Deployment
from quorker_sim.cluster.cases.variants import changes_versions
from quorker_sim.cluster.files import stack_limits
from quorker_sim.cluster.files.case_keys import CaseKeys
from quorker_sim.cluster.files.codec import from_table, to_table
from quorker_sim.cluster.files.deployments.cluster_table import ClusterTable
from quorker_sim.cluster.files.deployments.plan_and_ops import case_of_deployment, word_of_deployments
from quorker_sim.cluster.files.doubtful_cases import doubts_of, idle_guarantees, misses_of_cluster
from quorker_sim.cluster.files.limits import AFTER_CHAOS_NS, check_keys, problems_of_fault, problems_of_keys
from quorker_sim.cluster.files.timing import doubts_of_timing, fitting_budget, keep_timeouts, with_timing
from quorker_sim.scenario_files.case_codec import RAW, slots_of
from quorker_sim.scenario_files.file_format import FileFormat
from quorker_sim.scenario_files.heading import Heading
from quorker_sim.scenario_files.simulation_files import DEFAULT_NAME, reference_to
from quorker_sim.scenario_files.timed_lines import fitting_chaos_ns, with_places, with_repetitions
from quorker_sim.world.units import MS
from quorker_sim.world.violation import plain_name

LEVELS_OF_0_2: Final = {"supports": 3, "upgrades_to": 4}
"""These format levels were the defaults up to version 0.2.0, so replay tokens of those versions
omit them."""
OF_DEPLOYMENT: Final = ("cluster", "plan", "ops", "seed", "keep_going")


class ClusterFormat(FileFormat):
    def refuse_unknown_keys(self, table: Table, of_heading: Sequence[str], where: str) -> None:
        allowed = [*of_heading, "cluster", *(slot.key for slot in slots_of(CaseKeys))]
        for key in table:
            if key not in allowed:
                if key in CLUSTER:
                    raise InvalidInput(f"{where}: unknown key {key!r}; write it below a line `[cluster]`")
                if "cluster" in table or get_close_matches(str(key).lower(), allowed, n=1) == ["cluster"]:
                    allowed = [*of_heading, "cluster", "seed", "plan", "ops"]
                raise InvalidInput(f"{where}: unknown key {key!r}; {advice(key, allowed)}")
        if "cluster" in table:
            _refuse_misplaced(table, where)

    def read(self, body: Table, heading: Heading, where: str) -> Case:
        is_deployment = "cluster" in body
        try:
            keys = (
                _keys_of_deployment(body, where) if is_deployment else _keys_of_search(body, heading, where)
            )
            check_keys(keys, where)
        except InvalidInput:
            _refuse_missing_cluster(body, where)
            raise
        if (heading.is_handwritten or is_deployment) and "events_max" not in body:
            keys = replace(keys, events_max=fitting_budget(keys))
        return keys.case

    def write(self, case: Case) -> Table:
        keys = CaseKeys.of(case)
        table = to_table(keys)
        if _with_room(keys, has_budget=True) != keys:
            table["chaos"] = duration_text(keys.chaos_ns)  # even if that is the default
        if fitting_budget(keys) != keys.events_max:
            table["events_max"] = keys.events_max
        if keys.timing:
            keep_timeouts(keys, table)
        return table

    def read_token(self, table: object, where: str) -> Case:
        keys = from_table(CaseKeys, table, where, RAW)
        given = cast("Table", table).get("jobs", ())
        keys = keys.with_jobs(**{key: at for key, at in LEVELS_OF_0_2.items() if key not in given})
        check_keys(keys, where)
        return keys.case

    def write_token(self, case: Case) -> Table:
        return to_table(CaseKeys.of(case), RAW)

    def moved(self, case: Case, source: Path, target: Path) -> Case:
        subject = case.subject
        if isinstance(subject, Deployment) and subject.deployment.app:
            folder = reference_to(source / subject.deployment.folder, DEFAULT_NAME, target)
            return case.with_subject(replace(subject, deployment=replace(subject.deployment, folder=folder)))
        return super().moved(case, source, target)

    def simulated(self, case: Case, reference: str, where: str) -> Case[UsersSimulation]:
        keys = replace(CaseKeys.of(case), simulation=reference)
        check_keys(keys, where)
        return keys.case.of(UsersSimulation)

    def problems(self, case: Case) -> Iterator[str]:
        return problems_of_keys(CaseKeys.of(case))

    def problems_of_fault(self, fault: Fault, case: Case) -> Iterator[str]:
        keys = CaseKeys.of(case)
        yield from problems_of_fault(fault, keys)
        if keys.real:
            problems = stack_limits.problems(replace(keys, plan=(fault,)))
            yield from (each.removeprefix("plan[0].") for each in problems)

    def problems_of_heading(self, heading: Heading, case: Case) -> Iterator[str]:
        has_own_oracles = isinstance(case.subject, UsersSimulation)
        expect = heading.expect
        names = dict.fromkeys(map(plain_name, ORACLES))
        if expect.oracle and not any(map(expect.names, ORACLES)) and not has_own_oracles:
            yield f"expect.oracle: {expect.oracle!r} is not allowed; one of: {', '.join(names)}"
        for name in heading.guarantees:
            if name not in names:
                yield f"guarantees: {name!r} is not allowed; one of: {', '.join(names)}"
        for what in heading.sometimes:
            if what not in NOTED and not has_own_oracles:
                near = ", ".join(sorted(get_close_matches(what, NOTED, n=3, cutoff=0.4))) or "nothing"
                yield f"sometimes: no run can come to {what!r}; near to it: {near}"

    def doubts_of_figures(self, case: Case, written: Container[str]) -> Iterator[str]:
        return doubts_of_timing(CaseKeys.of(case), written)

    def mistakes(self, case: Case, guarantees: Sequence[str]) -> Iterator[str]:
        yield from doubts_of(case)
        for name in idle_guarantees(guarantees, case):
            yield f"guarantees: {name!r} is never checked, because this scenario has no job store"

    def misses(self, reports: Sequence[RunReport], *, are_all: bool) -> list[str]:
        return misses_of_cluster(reports, are_all=are_all)


CLUSTER_FORMAT: Final = ClusterFormat()


def _refuse_misplaced(table: Table, where: str) -> None:
    """Raise `InvalidInput` for a key of the top that stands below the heading of a table, where
    TOML makes it a key of that table."""
    top = {*OF_DEPLOYMENT, *(slot.key for slot in slots_of(Heading))} - {"name"}
    places = [(f"{where}.cluster", table["cluster"])]
    for key in (each for each in ("plan", "ops") if is_list(table.get(each))):
        places += [(f"{where}.{key}[{number}]", line) for number, line in enumerate(table[key])]
    for place, inner in places:
        for key in sorted(top & {*cast("Table", inner)}) if isinstance(inner, dict) else ():
            raise InvalidInput(
                f"{place}: unknown key {key!r}; move it to the top of the file, above each line "
                "such as `[cluster]` or `[[ops]]`"
            )


def _keys_of_deployment(body: Table, where: str) -> CaseKeys:
    for key in body:
        if key not in OF_DEPLOYMENT:
            reason = SEARCH_SETTINGS.get(key, "it does only what a deployment can do; leave the key out")
            raise InvalidInput(
                f"{where}.{key}: this is a setting of the search. This file has [cluster], so {reason}"
            )
    cluster = ClusterTable(body["cluster"], f"{where}.cluster")
    lines = [each for key in ("ops", "plan") for each in with_places(body.get(key, []), f"{where}.{key}")]
    given = from_table(CaseKeys, {key: body[key] for key in ("seed", "keep_going") if key in body}, where)
    return replace(
        CaseKeys.of(case_of_deployment(cluster, lines)), seed=given.seed, keep_going=given.keep_going
    )


def _refuse_missing_cluster(body: Table, where: str) -> None:
    """Raise `InvalidInput` if an invalid file seems to be a deployment without its `[cluster]`."""
    if not {*body} <= {"plan", "ops", "seed", "keep_going"}:
        return
    remedy = "add a line `[cluster]` at the end of the file. `quorker sim keys` lists its words"
    for key in ("plan", "ops"):
        for number, line in enumerate(body[key] if is_list(body.get(key)) else ()):
            if word := word_of_deployments(line):
                raise InvalidInput(
                    f"{where}.{key}[{number}]: {word!r} needs the table [cluster]; {remedy}"
                ) from None
    try:
        check_keys(_keys_of_deployment({**body, "cluster": {}}, where), where)
    except InvalidInput:
        return
    raise InvalidInput(f"{where}: these lines need the table [cluster]; {remedy}") from None


def _keys_of_search(body: Table, heading: Heading, where: str) -> CaseKeys:
    body = with_repetitions(body, where)
    if "simulation" in body:
        body.setdefault("jobs", {})
    keys = from_table(CaseKeys, body, where)
    is_drawn = heading.is_saved_failure
    if is_drawn and keys.simulation and heading.found.version in ("", "0.5.0"):
        keys = replace(keys, cold_start=body.get("cold_start", True))
    if keys.timing:
        keys = with_timing(keys, body, where)
    if "chaos" not in body and not is_drawn and not keys.deployment:
        keys = _with_room(keys, has_budget="events_max" in body)
    if changes_versions(keys.case) and "supports" not in body.get("jobs", {}):
        keys = keys.with_jobs(supports=FIRST_LEVEL)  # so that members can be upgraded
    return keys


def _with_room(keys: CaseKeys, *, has_budget: bool) -> CaseKeys:
    """Return the case with a chaos phase in which all its faults end and all its requests begin. A
    phase that has to grow also outlasts the calls, which would else end on a healed network."""
    times = [
        *(op.at_ns for op in keys.ops if op.at_ns > keys.chaos_ns + AFTER_CHAOS_NS),
        *(step.at_ns for step in keys.custom),
        # A delayed job must start before the recovery sets the clocks ahead.
        *(op.at_ns + (op.delay_ms + op.patience_ms) * MS for op in keys.delayed if keys.timing),
    ]
    chaos_ns = fitting_chaos_ns(keys.chaos_ns, keys.plan, times)
    if chaos_ns > keys.chaos_ns:
        chaos_ns = max(
            [chaos_ns, *(min(op.at_ns + patience_of(op) * MS, DURATION_MAX_NS) for op in keys.ops)]
        )
    events_max = keys.events_max if has_budget else keys.events_max * chaos_ns // keys.chaos_ns
    return replace(keys, chaos_ns=chaos_ns, events_max=events_max)
