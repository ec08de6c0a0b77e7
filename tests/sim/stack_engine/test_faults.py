"""The tables of the stack engine name the right method for each kind of fault."""

import pytest

from quorker_sim.cases.faults import FaultKind
from quorker_sim.deployment.faults import PlannedFault
from quorker_sim.programs.faults.host_faults import HostStrike
from quorker_sim.stack_engine.faults import Strike


@pytest.mark.parametrize("cls", [Strike, PlannedFault, HostStrike])
def test_method_that_is_named_after_a_kind_of_fault_performs_it(cls):
    strike = object.__new__(cls)
    named = {kind: getattr(strike, kind.name.lower()) for kind in FaultKind if kind.name.lower() in vars(cls)}
    assert named
    assert named == {kind: strike._ways().get(kind) for kind in named}
