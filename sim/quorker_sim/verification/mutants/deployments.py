"""Plants a bug in the simulator itself, which would falsify its deployments. It breaks no
guarantee of quorker, so `verify` does not run its case."""

from dataclasses import replace
from typing import Final

from quorker_sim.cases.case import Case
from quorker_sim.scenario_files.scenario import SHIPPED, SUFFIX, load
from quorker_sim.verification.mutants.mutant import around, bug

AREA: Final = "deployments"


def replaced_member(seed: int) -> Case:
    return replace(load(SHIPPED / f"dead-member-is-replaced{SUFFIX}").case, seed=seed)


DEPLOYMENTS: Final = (
    bug("operator-does-more-than-planned", "The operator of a deployment also turns healthy members off.",
        around("quorker_sim.deployment.run.DeploymentRun", "settings_of", lambda of, run, case: replace(of(run, case), tests_changes=True)),
        oracles=("only what the file says",), budget=5, case=replaced_member, known="quorker 0.9.0"),
)  # fmt: skip
