"""The kernel can be read and run without the features."""

import re
from pathlib import Path

from quorker_core.jobs import kernel
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.batch import encode_entry, encode_group
from quorker_core.jobs.kernel.hooks import Hooks
from quorker_core.jobs.kernel.store import KernelStore
from quorker_core.jobs.levels import LEVELS, NEWEST
from quorker_core.jobs.store import JobStore

FEATURES = re.compile(
    r"tenant|ordered[ _]key|\.ordered\b(?! import)|debounc|\bsteps?\b|durable|history|recurring|cron"
    r"|(?<!command)(?<!commands\.)batch|\bschedules\b|storage.api|hangfire",
    re.IGNORECASE,
)
"""Words that name features. `CommandBatch` is exempt: it is a log entry, not a batch of jobs."""


def test_kernel_source_files_mention_none_of_the_features_built_on_the_kernel():
    files = sorted(Path(kernel.__file__).parent.glob("*.py"))
    assert len(files) > 10
    assert [(path.name, word) for path in files for word in FEATURES.findall(path.read_text())] == []


def test_job_store_implements_every_hook_of_the_kernel():
    hooks = {name for name, value in vars(Hooks).items() if callable(value)}
    assert hooks <= vars(JobStore).keys()


def life_of_three_jobs(store):
    """One job succeeds, one fails, and one loses its worker. Return all that the store said."""
    said = []

    def send(session, command, lt=1):
        index = store.applied_index + 1
        group = encode_group(session, 0, [(index, c.encode(command))])
        outcome = store.apply(index, encode_entry(lt, lt, [group]))
        assert not outcome.faults
        said.append((outcome.replies, outcome.notices))
        return outcome

    worker = send(0, c.OpenSession("worker", 1000)).replies[0][2][1]
    send(worker, c.Subscribe(("default",), 3))
    first, second, _ = [each.payload for each in send(0, c.EnqueueJobs((c.NewJob("task"),) * 3)).notices]
    send(worker, c.CompleteJob(first.job_id, first.token, b"result"))
    send(worker, c.FailJob(second.job_id, second.token, "ValueError", "", ""))
    send(0, c.ExpireSessions((worker,)), lt=2000)
    return said, list(store.jobs.values())


def test_kernel_alone_treats_jobs_without_options_as_the_job_store_does():
    said, jobs = life_of_three_jobs(KernelStore(LEVELS[NEWEST]))
    assert [job.state for job in jobs] == ["Succeeded", "Scheduled", "Enqueued"]
    assert (said, jobs) == life_of_three_jobs(JobStore(level=NEWEST))
