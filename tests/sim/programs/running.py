"""Runs one function in a client, beside the programs of a test."""

import warnings

from quorker_sim import Simulation, Workload
from quorker_sim.cases.subjects import CustomStep
from quorker_sim.world.units import MS
from tests.support.changed_cases import changed
from tests.support.function_hosts import with_functions


async def idle():
    pass


def run_script(script, hosts=None, *, seed=0, **options):
    """Run the simpy process `script(cluster, client)` without other faults, and return the run."""

    class Script(Workload):
        def request(self, client, draw):
            yield from script(self.cluster, client)

    simulation = Simulation(with_functions(hosts or {"server": idle}, **options), Script, faults=[])
    return simulation.run(changed(simulation.case(seed), custom=(CustomStep(100 * MS, "Script"),)))


def run_call(function, hosts=None, **options):
    def script(cluster, client):
        yield client.call(function, timeout_ms=20_000)

    return run_script(script, hosts, **options)


def value_of(function, hosts=None, **options):
    (call,) = run_call(function, hosts, **options).check().history
    assert call.ok, call.error
    return call.value


class Idle(Workload):
    requests = 2

    def request(self, client, draw):
        yield client.call(int)


def search_beside(hosts):
    with warnings.catch_warnings(action="ignore"):
        search = Simulation(with_functions(hosts), Idle, faults=[]).search([0])
    assert search.failure is None
    return search


def warnings_of(hosts):
    search = search_beside(hosts)
    return "\n".join([*search.warnings, *search.missing])


def missing_in(hosts):
    return "\n".join(search_beside(hosts).missing)
