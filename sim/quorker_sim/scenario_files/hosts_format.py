"""Reads, writes and checks the files and tokens of `Hosts`, which have the key `hosts`."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import NODES_MAX, Case, with_reference
from quorker_sim.cases.fault_rules import NO_KNOWN_HOLDER
from quorker_sim.cases.faults import Fault, Target
from quorker_sim.cases.report import RunReport
from quorker_sim.cases.subjects import SimulationOfHosts, UsersSimulation
from quorker_sim.cases.units import Table, duration_text
from quorker_sim.scenario_files.case_codec import CODEC, RAW, READABLE, slots_of
from quorker_sim.scenario_files.doubtful_cases import doubts_of_plan, misses_of_plan
from quorker_sim.scenario_files.file_format import FileFormat
from quorker_sim.scenario_files.heading import Heading
from quorker_sim.scenario_files.limits import (
    of_clocks,
    of_custom_step,
    of_each,
    of_fault,
    of_trap,
    out_of_range,
    refuse,
)
from quorker_sim.scenario_files.timed_lines import fitting_chaos_ns, with_repetitions

KEY: Final = "hosts"


class HostsFormat(FileFormat):
    def refuse_unknown_keys(self, table: Table, of_heading: Sequence[str], where: str) -> None:
        allowed = [*of_heading, *(slot.key for cls in (SimulationOfHosts, Case) for slot in slots_of(cls))]
        for key in table:
            if key not in allowed:
                raise InvalidInput(
                    f"{where}: unknown key {key!r}; with `{KEY}`, one of: {', '.join(allowed)}"
                )

    def read(self, body: Table, heading: Heading, where: str) -> Case:
        case = _case_in(with_repetitions(body, where), where, READABLE)
        if "chaos" not in body:
            chaos_ns = fitting_chaos_ns(case.chaos_ns, case.plan, case.subject.request_times())
            case = replace(case, chaos_ns=chaos_ns)
        refuse(self.problems(case), where)
        return case

    def write(self, case: Case) -> Table:
        return CODEC.to_table(case.subject) | CODEC.to_table(case) | {"chaos": duration_text(case.chaos_ns)}

    def read_token(self, table: object, where: str) -> Case:
        case = _case_in(cast("Table", table), where, RAW)
        refuse(self.problems(case), where)
        return case

    def write_token(self, case: Case) -> Table:
        return CODEC.to_table(case.subject, RAW) | CODEC.to_table(case, RAW)

    def simulated(self, case: Case, reference: str, where: str) -> Case[UsersSimulation]:
        named = with_reference(case.of(SimulationOfHosts), reference)
        refuse(self.problems(named), where)
        return named

    def problems(self, case: Case) -> Iterator[str]:
        subject = case.of(SimulationOfHosts).subject
        yield from out_of_range(case)
        yield from out_of_range(subject)
        if not 1 <= subject.hosts <= NODES_MAX:
            yield f"{KEY}: {subject.hosts} must be from 1 to {NODES_MAX}"
        if not subject.simulation:
            yield f'{KEY}: they belong to a simulation; add simulation = "FILE.py"'
        if case.disk != Case(subject).disk:
            yield "disk: the files of hosts have no settings; leave it out"
        yield from of_clocks(case)
        yield from (f"network.{each}" for each in out_of_range(case.network))
        yield from of_each("clocks", case.clocks, out_of_range)
        yield from of_each("plan", case.plan, lambda fault: self.problems_of_fault(fault, case))
        yield from of_each("traps", case.traps, of_trap)
        yield from of_each("custom", subject.custom, lambda step: of_custom_step(step, case))

    def problems_of_fault(self, fault: Fault, case: Case) -> Iterator[str]:
        yield from of_fault(fault, case)
        if fault.target is Target.HOLDER:
            yield NO_KNOWN_HOLDER

    def problems_of_heading(self, heading: Heading, case: Case) -> Iterator[str]:
        if heading.guarantees:
            yield "guarantees: they are those of quorker's cluster, which `Hosts` do not run; leave it out"

    def mistakes(self, case: Case, guarantees: Sequence[str]) -> Iterator[str]:
        return doubts_of_plan(case)

    def misses(self, reports: Sequence[RunReport], *, are_all: bool) -> list[str]:
        return misses_of_plan(reports, are_all=are_all)


def _case_in(table: Table, where: str, form: bool) -> Case[SimulationOfHosts]:
    of_subject = {slot.key for slot in slots_of(SimulationOfHosts, form)}
    own = {key: value for key, value in table.items() if key in of_subject}
    of_world = {key: value for key, value in table.items() if key not in of_subject}
    subject = CODEC.from_table(SimulationOfHosts, own, where, form)
    return Case(subject, **CODEC.values_in(Case, of_world, where, form))


HOSTS_FORMAT: Final = HostsFormat()
