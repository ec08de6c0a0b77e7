"""The processes of a pool report deaths and errors, and end with their parent."""

from __future__ import annotations

import os
import subprocess
import sys
import threading

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.search import processes
from quorker_sim.search.processes import Died, Start, answers_to

SCRIPT = """
import os, signal, time
from quorker_sim.search.processes import Pool

if __name__ == "__main__":
    pool = Pool(time.sleep, iter([0, 600]))
    pool.start(2)
    print(*next(pool.answers(print)), flush=True)
    os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.slow
def test_processes_end_when_the_campaign_is_killed() -> None:
    """Surviving processes would keep the campaign's standard output open."""
    campaign = subprocess.Popen([sys.executable, "-c", SCRIPT], stdout=subprocess.PIPE, text=True)
    told, _ = campaign.communicate(timeout=60)
    assert len(told.split()) == 2, "one of them had begun"


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")  # Other tests may have left threads.
def test_each_task_gets_a_new_fork_also_after_a_death_and_an_error_reaches_the_parent():
    def work(task):
        seen.append(task)
        if task == "refuse":
            raise InvalidInput("refused")
        return os._exit(3) if task == "die" else seen

    seen = []
    answers = answers_to(work, ["a", "die", "b", "c", "refuse"], 2, Start.FORK_PER_TASK)
    assert [next(answers)[1] for _ in range(4)] == [["a"], Died(3), ["b"], ["c"]]
    with pytest.raises(InvalidInput, match="refused"):
        next(answers)


@pytest.mark.parametrize(
    ("platform", "threads", "start"), [("linux", 1, Start.FORK), ("linux", 2, None), ("darwin", 1, None)]
)
def test_one_job_is_forked_only_where_that_is_safe(monkeypatch, platform, threads, start):
    with monkeypatch.context() as patch:
        patch.setattr(processes.OWN_PROCESS, "is_set", lambda: True)
        patch.setattr(processes, "_is_traced", lambda: False)
        patch.setattr(threading, "active_count", lambda: threads)
        patch.setattr(sys, "platform", platform)
        assert processes.start_for(1) is start
