"""The reference model replays every command, except those that other oracles judge."""

from typing import Any, Final

import pytest

from quorker_core.jobs.commands import catalogue as c
from quorker_sim.oracles.model.reference_model import ReferenceModel

OF_THE_HISTORY: Final = {c.RecallJobs, c.ConfigureHistory, c.SetRetention}
"""The reference model does not know the history. The general checks cover these commands."""

OF_DURABLE_JOBS: Final = {c.WriteStep, c.EndRun, c.SignalJob, c.CancelJob}
"""`StepRecords` checks these commands in place of the reference model."""


@pytest.mark.parametrize(
    "kind",
    [each for each in c.COMMANDS.values() if each not in OF_THE_HISTORY | OF_DURABLE_JOBS],
    ids=lambda each: each.__name__,
)
def test_reference_model_replays_every_command(kind: type[Any]) -> None:
    assert ReferenceModel().replays(kind)
