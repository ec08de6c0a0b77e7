"""Carries out every remedy of "why is this job not running?", with the commands that it prints.

Each scene blocks a job, and lists the ways out: one for each command in the remedy, in their order,
and one for what the remedy says in words. Each way is taken in a new store, and must change exactly
what it lists. A new blocker or a new command in a remedy fails here until it has a scene or a way.
"""

import json
from collections.abc import Callable
from contextlib import asynccontextmanager
from typing import NamedTuple, get_args

import pytest

from quorker.cli import main
from quorker.cli.options import ClientOptions
from quorker.client import blockers
from quorker.client.lending import WAITER_NOTE
from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import UNTIL_START
from quorker_core.jobs.queries.rows import BlockerCode
from quorker_transport.member.memory import MemoryStore
from tests.support.remedies import commands_in, effects, state_of

pytestmark = pytest.mark.slow

HOUR_MS = 3600 * 1000
CHANGED = "changed"
NO_RETRY = c.RetryPolicy(0)


class World:
    """A store in memory, with workers that do only what the test says."""

    def __init__(self):
        self.memory, self._numbers = MemoryStore(), iter(range(10**6, 10**7))
        self.store = self.memory.store
        self.do = self.memory.connect().submit_now
        # This job and its worker have nothing to do with the scene, and no remedy may touch them.
        self.enqueue(queue="other")
        self.enqueue(queue="other", delay_ms=20 * HOUR_MS)

    def enqueue(self, task="task", **options):
        return self.do(c.EnqueueJobs((c.NewJob(task, **options),)))[0]

    def limited(self, key="", **rules):
        return self.enqueue(retry=NO_RETRY, start=c.StartOptions(key, **rules))

    def worker(self, slots=9, queue="default", tasks=("task", "flow"), version=1, name=""):
        number = next(self._numbers)
        session = self.memory.apply(0, 0, number, c.OpenSession(name or f"worker-{number}", 24 * HOUR_MS))[1]
        durable = (("flow", version),) if "flow" in tasks else ()
        self.memory.apply(session, 0, 1, c.Subscribe((queue,), slots, tasks=tasks, durable=durable))
        self.memory.apply(session, 0, 2, c.ReplaceSessions())  # it ends an earlier worker of its name
        return session

    def held(self, job_id):
        return job_id, self.store.jobs[job_id].token

    def complete(self, job_id):
        self.do(c.CompleteJob(*self.held(job_id)))

    def fail(self, job_id):
        self.do(c.FailJob(*self.held(job_id), "OSError", "", ""))
        return job_id

    def park(self, kind, **fields):
        """Return a durable job that waits."""
        job_id = self.enqueue("flow")
        self.do(c.WriteStep(*self.held(job_id), c.StepRecord("wait#1", kind, **fields)))
        self.do(c.EndRun(*self.held(job_id), "park", ("wait#1",)))
        return job_id

    def quarantined(self):
        job_id = self.enqueue("flow")
        self.do(c.EndRun(*self.held(job_id), "quarantine", reason="its code has changed"))
        return job_id

    def wait(self, ms=HOUR_MS):
        return lambda: self.memory.advance(ms)


class Way(NamedTuple):
    """A way out, with all its `effects`. The remedy must contain the words in `says`, which name
    the effects that a reader would not expect. `by_hand` does what the remedy says in words."""

    effects: dict
    says: str = ""
    by_hand: Callable[[], object] | None = None


def by_hand(action, changes):
    return Way(changes, by_hand=action)


READS = Way({})
SCENES = {}


def scene(function):
    """Register the scene of a blocker. `CODE__CASE` stands for a case of `_AFTER_FAILURE`."""
    SCENES[function.__name__] = function
    return function


def runs(*job_ids):
    return dict.fromkeys(job_ids, "Processing")


def deleted(*job_ids):
    return dict.fromkeys(job_ids, "Deleted")


def requeued(job_id):
    return {job_id: "Processing", f"{job_id} failures": 0}


# Times --------------------------------------------------------------------------------------------


@scene
def delay(world):
    world.worker()
    job = world.enqueue(delay_ms=HOUR_MS, start=c.StartOptions(within_ms=HOUR_MS))
    started = {**runs(job), f"{job} deadline": None}
    return job, Way(started, "removes its start deadline"), by_hand(world.wait(), started)


@scene
def retry(world):
    world.worker()
    job = world.fail(world.enqueue(retry=c.RetryPolicy(3, (HOUR_MS // 2,))))
    return job, Way(runs(job)), by_hand(world.wait(), runs(job))


@scene
def debounce(world):
    world.worker()
    options = {"unique_key": "key", "unique_ms": UNTIL_START, "start": c.StartOptions(debounce=True)}
    _, job = (world.enqueue(delay_ms=HOUR_MS, **options) for _ in range(2))
    started = {**runs(job), "unique_keys": CHANGED}
    return job, Way(started), by_hand(world.wait(), started)


@scene
def postponed(world):
    world.worker()
    job = world.enqueue()
    world.do(c.ReleaseJob(*world.held(job), HOUR_MS))
    return job, by_hand(world.wait(), runs(job))


@scene
def isolated(world):
    world.enqueue()
    world.enqueue()
    for _ in range(world.store.limits.max_lost_deliveries // 2):
        world.worker(name="crashes")
    world.worker(name="crashes", queue="none")
    world.worker()
    job = next(each.id for each in world.store.jobs.values() if each.lost and each.state == "Scheduled")
    return job, by_hand(lambda: (world.worker(), world.wait(60_000)()), runs(job))


# Other jobs ---------------------------------------------------------------------------------------


@scene
def parent(world):
    world.worker()
    first = world.enqueue()
    job = world.enqueue(parent_id=first)
    return job, by_hand(lambda: world.complete(first), {first: "Succeeded", **runs(job)})


@scene
def parent__parent(world):
    world.worker()
    first = world.fail(world.enqueue(retry=NO_RETRY))
    job = world.enqueue(parent_id=first)
    return job, Way(requeued(first)), Way(deleted(first, job), "this job is deleted too")


@scene
def parent__parent_deletion(world):
    world.worker()
    first = world.fail(world.enqueue(retry=NO_RETRY))
    job, sibling = world.enqueue(parent_id=first, on="deleted"), world.enqueue(parent_id=first)
    return job, Way({**deleted(first, sibling), **runs(job)}, "also deletes the jobs that wait")


def batch_of_one(world):
    world.worker()
    _, (member,), (job,) = world.do(
        c.EnqueueBatch("b", (c.NewJob("task", retry=NO_RETRY),), (c.NewJob("task"),))
    )
    return member, job


@scene
def batch(world):
    member, job = batch_of_one(world)
    return job, READS, by_hand(lambda: world.complete(member), {member: "Succeeded", **runs(job)})


@scene
def batch__batch(world):
    member, job = batch_of_one(world)
    world.fail(member)
    later = world.enqueue(parent_id=job)
    again = by_hand(
        lambda: (world.do(c.RequeueJob(member)), world.complete(member)),
        {**requeued(member), member: "Succeeded", **runs(job)},
    )
    return job, READS, Way(deleted(job, later), "also deletes the jobs that wait"), again


@scene
def ordered(world):
    world.worker()
    first, job = world.limited("key", ordered="hold"), world.limited("key", ordered="hold")
    return job, by_hand(lambda: world.complete(first), {first: "Succeeded", **runs(job)})


@scene
def ordered__ordered(world):
    world.worker()
    first, job = world.fail(world.limited("key", ordered="hold")), world.limited("key", ordered="hold")
    later = world.enqueue(parent_id=first)
    return (
        job,
        Way(requeued(first)),
        Way({**deleted(first, later), **runs(job)}, "also deletes the jobs that wait"),
    )


@scene
def quarantined(world):
    world.worker()
    job = world.quarantined()
    return job, Way(runs(job))


# Durable jobs -------------------------------------------------------------------------------------


def continues(job_id):
    return {**runs(job_id), "steps": CHANGED}


@scene
def sleep(world):
    world.worker()
    job = world.park("sleep", delay_ms=HOUR_MS)
    return job, Way(continues(job), "undoes the job's steps"), by_hand(world.wait(), continues(job))


@scene
def signal(world):
    world.worker()
    job = world.park("receive", signals=("it's paid",))
    return job, Way(continues(job))


@scene
def step_retry(world):
    world.worker()
    job = world.park("step", state="waiting", tries=1, delay_ms=HOUR_MS)
    return job, READS, by_hand(world.wait(), continues(job))


@scene
def child(world):
    world.worker()
    awaited = world.enqueue()
    job = world.park("job", jobs=(awaited,))
    return job, by_hand(lambda: world.complete(awaited), {awaited: "Succeeded", **continues(job)})


@scene
def child__child(world):
    world.worker()
    awaited = world.quarantined()
    job, later = world.park("job", jobs=(awaited,)), world.enqueue(parent_id=awaited)
    return (
        job,
        Way(runs(awaited)),
        Way({**deleted(awaited, later), **continues(job)}, "This job then continues"),
    )


# Pauses and limits --------------------------------------------------------------------------------


@scene
def queue_paused(world):
    world.worker()
    for name in ("default", "other"):
        world.do(c.SetQueuePaused(name, True, "", ""))
    job = world.enqueue()
    return job, Way({"queue default paused": None, **runs(job)})


@scene
def tenant(world):
    """More jobs run than the limit allows, because it was lowered."""
    world.worker()
    running = [world.limited(tenant="acme") for _ in range(3)]
    world.do(c.SetRule("tenant", "*", concurrency=1))
    job, _ = world.limited(tenant="acme"), world.limited(tenant="acme")
    finish = by_hand(lambda: [*map(world.complete, running)], dict.fromkeys(running, "Succeeded") | runs(job))
    return job, Way({"run_rules": CHANGED, **runs(job)}, "one more job"), finish


@scene
def limit_paused(world):
    world.worker()
    world.do(c.SetRule("limit", "export", paused=True))
    job, sibling = world.limited("export/1", limit=1), world.limited("export/2", limit=1)
    return job, Way({"run_rules": CHANGED, **runs(job, sibling)}, "all keys of the group export")


@scene
def concurrency(world):
    world.worker()
    first, job, *_ = (world.limited(key, limit=1) for key in ("export/1",) * 3 + ("export/2",) * 2)
    finish = by_hand(lambda: world.complete(first), {first: "Succeeded", **runs(job)})
    return job, Way({"run_rules": CHANGED, **runs(job)}, "overrides the limit in the code"), finish


@scene
def deadlock(world):
    world.worker()
    parent, job = (world.limited("ledger", limit=1) for _ in range(2))
    world.do(c.SetJobParameter(job, WAITER_NOTE, "{} {} it is busy".format(*world.held(parent))))
    lend = by_hand(lambda: world.do(c.LendPlace(*world.held(parent), job)), runs(job))
    return job, Way({**deleted(parent), **runs(job)}, "stops it"), lend


@scene
def rate(world):
    world.worker()
    _, job = (world.limited("api", rate=1, rate_ms=HOUR_MS) for _ in range(2))
    faster = Way({"run_rules": CHANGED, **runs(job)}, "overrides the limit in the code")
    return job, faster, by_hand(world.wait(), runs(job))


# Workers ------------------------------------------------------------------------------------------


@scene
def no_worker(world):
    job = world.enqueue()
    return job, Way(runs(job))


@scene
def unknown_task(world):
    world.worker(tasks=("old",))
    job = world.enqueue()
    return job, by_hand(lambda: (world.worker(), world.wait(60_000)()), runs(job))


@scene
def old_version(world):
    world.worker(version=2, name="deployed")
    job = world.park("sleep", delay_ms=1000)
    world.worker(version=1, name="deployed")
    world.memory.advance(1000)
    return job, by_hand(lambda: (world.worker(version=2), world.wait(60_000)()), runs(job))


@scene
def workers_paused(world):
    world.do(c.SetServerPaused(world.store.sessions[world.worker()].name, True, "", ""))
    job = world.enqueue()
    return job, Way({"paused_workers": CHANGED, **runs(job)})


@scene
def workers_offline(world):
    session = world.worker()
    world.do(c.SuspendSessions((session,)))
    job = world.enqueue()
    return job, by_hand(lambda: world.memory.apply(session, 0, 3, c.Subscribe(("default",), 1)), runs(job))


@scene
def workers_busy(world):
    world.worker(slots=1)
    _, job = world.enqueue(), world.enqueue()
    return job, READS, by_hand(world.worker, runs(job))


@scene
def storage_api(world):
    world.do(c.AnnounceServer("program", 1, ("default",)))
    job = world.enqueue()
    return job, by_hand(lambda: world.do(c.FetchNext(("default",))), {})


# The tests ----------------------------------------------------------------------------------------


def test_every_remedy_of_a_blocker_has_a_scene():
    assert set(blockers._TEXTS) == {*get_args(BlockerCode), "unknown"}  # "unknown" names nothing to carry out
    assert {name for name in SCENES if "__" not in name} == set(get_args(BlockerCode))
    assert {name.partition("__")[2] for name in SCENES if "__" in name} == set(blockers._AFTER_FAILURE)


@pytest.fixture
def quorker(monkeypatch, capsys):
    """Return a function that runs a command line against a world, and returns what it prints."""

    def run(world, words):
        @asynccontextmanager
        async def connect(*_, **__):
            yield world.memory.connect()

        if words[0] == "worker":
            return world.worker(queue=words[words.index("--queues") + 1])
        monkeypatch.setattr(ClientOptions, "connect", connect)
        code, printed = main(words), capsys.readouterr()
        assert code == 0, printed
        return printed.out

    return run


@pytest.mark.parametrize("name", SCENES)
def test_remedy_has_its_promised_effect_and_no_other(quorker, name):
    _, *ways = SCENES[name](World())
    for number in range(len(ways)):
        take_way(quorker, name, number)


def take_way(quorker, name, number):
    def shown():
        found = json.loads(quorker(world, ["job", "show", job, "-o", "json"]))["blockers"]
        return [each for each in found if each["code"] == name.partition("__")[0]]

    world = World()
    job, *ways = SCENES[name](world)
    (blocker,), way, before = shown(), ways[number], state_of(world.store)
    commands = commands_in(blocker["remedy"], {"RATE": "100/s"})
    assert len(commands) == sum(each.by_hand is None for each in ways), "each command needs a way"
    if way.by_hand is None:
        quorker(world, commands[number][1:])
        world.memory.advance(100)
    else:
        way.by_hand()
    assert effects(before, state_of(world.store)) == way.effects
    assert way.says in f"{blocker['summary']} {blocker['remedy']}"
    assert (blocker in shown()) == (way is READS)


def test_requeue_is_not_promised_to_start_a_scheduled_job_in_a_paused_queue(quorker):
    world = World()
    world.worker()
    job = world.enqueue(delay_ms=HOUR_MS)
    world.do(c.SetQueuePaused("default", True, "", ""))
    found = json.loads(quorker(world, ["job", "show", job, "-o", "json"]))["blockers"]
    assert "starts only when nothing else holds it" in found[0]["remedy"]
    for blocker, state in zip(found, ("Enqueued", "Processing"), strict=True):
        (command,) = commands_in(blocker["remedy"], {})
        quorker(world, command[1:])
        assert world.store.jobs[job].state == state
