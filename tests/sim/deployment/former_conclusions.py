"""Puts back former faults in what was said about a run, to show that the checks find them."""

from dataclasses import replace
from unittest.mock import patch

from quorker_core.timing import CALL_SECONDS
from quorker_sim.cluster.cases.deployments.faults import links_of
from quorker_sim.stack_engine.operator import Operator
from quorker_sim.stack_engine.oracles.conditions import Conditions
from quorker_sim.stack_engine.oracles.leases import Holder
from quorker_sim.world.process_ids import member_id


def summary_hides_repeats():
    return patch("quorker_sim.cluster.stories.job_summary._repeats", lambda _: ())


def each_line_is_one_failure():
    def is_spared(holder):
        world = holder._world
        is_single = len(world.case.plan) <= 1
        return holder._leases.spares_leases and is_single and holder.process.name not in world.struck

    return patch.object(Holder, "is_spared", property(is_spared))


def learners_count_as_voters():
    def is_majority(conditions, names):
        return 2 * len(names) > len(conditions._stack.members)

    return patch.object(Conditions, "is_majority", is_majority)


def operator_asks_a_cut_off_member():
    async def ask(operator, change):
        async with operator.connect(member_id(change.node_id), writes=True, timeout=CALL_SECONDS) as client:
            await client.change_member(change)
        return True

    return patch.object(Operator, "_ask", ask)


def new_member_escapes_its_zone():
    def links_of_present_members(fault, struck):
        return links_of(replace(fault, group=()), struck)

    return patch("quorker_sim.deployment.faults.links_of", links_of_present_members)
