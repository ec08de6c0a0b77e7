"""The processes of a campaign end with it, even if it is killed."""

from __future__ import annotations

import subprocess
import sys

import pytest

SCRIPT = """
import os, signal, time
from quorker_sim.campaign.processes import Pool

if __name__ == "__main__":
    pool = Pool(time.sleep, iter([0, 600]))
    pool.start(2)
    print(*next(pool.answers(print)), flush=True)
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.sim_self_test
def test_processes_end_when_the_campaign_is_killed() -> None:
    """Surviving processes would keep the campaign's standard output open."""
    campaign = subprocess.Popen([sys.executable, "-c", SCRIPT], stdout=subprocess.PIPE, text=True)
    told, _ = campaign.communicate(timeout=60)
    assert len(told.split()) == 2, "one of them had begun"
