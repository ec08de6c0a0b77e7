"""Lists the names of `quorker_sim`. Each is imported on first use, so that one stays cheap."""

lazy from quorker.isolation.not_tested import NotTested
lazy from quorker_sim.deployment.hypothesis_strategy import deployments
lazy from quorker_sim.experiments.experiment import Moment, Run, run
lazy from quorker_sim.experiments.sweeps import sweep
lazy from quorker_sim.harness.base_classes import CustomFault, Oracle, Workload
lazy from quorker_sim.harness.handles import ClientCall, SimulatedClient, SimulatedCluster
lazy from quorker_sim.hosts.host import Host
lazy from quorker_sim.hosts.hosts import Hosts
lazy from quorker_sim.programs.databases.postgres.host import Postgres
lazy from quorker_sim.programs.databases.redis.host import Redis
lazy from quorker_sim.programs.programs import Programs
lazy from quorker_sim.races.races import Races
lazy from quorker_sim.races.search import RaceReport, RaceSearch
lazy from quorker_sim.scenario_files.changed_course import CourseChanged
lazy from quorker_sim.simulation.run import SimulationRun
lazy from quorker_sim.simulation.search import Search
lazy from quorker_sim.simulation.simulation import Simulation
lazy from quorker_sim.state_machines.ready_oracles import ExactlyOnce, Linearizable
lazy from quorker_sim.world.randomness import Stream
lazy from quorker_sim.world.violation import Violation
lazy from quorker_sim.world.warning import SimulationWarning

__all__ = [
    "ClientCall",
    "CourseChanged",
    "CustomFault",
    "ExactlyOnce",
    "Host",
    "Hosts",
    "Linearizable",
    "Moment",
    "NotTested",
    "Oracle",
    "Postgres",
    "Programs",
    "RaceReport",
    "RaceSearch",
    "Races",
    "Redis",
    "Run",
    "Search",
    "SimulatedClient",
    "SimulatedCluster",
    "Simulation",
    "SimulationRun",
    "SimulationWarning",
    "Stream",
    "Violation",
    "Workload",
    "deployments",
    "run",
    "sweep",
]
