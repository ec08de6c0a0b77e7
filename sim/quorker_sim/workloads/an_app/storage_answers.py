"""Makes random calls of the storage API, and compares the answers with what the calls asked for.

The calls use keys of their own, so their answers do not depend on what else happens. No expected
answer comes from the code of the storage API, whose bugs would then be on both sides. Each write
stands beside the command that it means, and the reference model applies that command.
"""

from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Final, TypeAlias

import trio

from quorker_core.jobs.commands import catalogue as c
from quorker_sim.oracles.model.collections import ModelCollections
from quorker_sim.stack_engine.violation_words import mismatch
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.storage_api import HOUR_MS
from quorker_sim.workloads.an_app.timeline import RIGHT, require
from quorker_sim.world.randomness import Stream
from quorker_sim.world.violation import About
from quorker_transport.hangfire_api.records import DistributedLockTimeout, Invocation, ServerContext, State
from quorker_transport.hangfire_api.storage import StorageConnection

Answer: TypeAlias = tuple[str, object, object]  # its name, its value and the expected value
Write: TypeAlias = tuple[str, tuple[object, ...], c.Command]  # a method, its arguments and their meaning
_WRITES: Final[tuple[Callable[[str, str], Write], ...]] = (
    lambda key, _: ("increment_counter", (key,), c.IncrementCounter(key, 1, None)),
    lambda key, _: ("decrement_counter", (key, HOUR_MS), c.IncrementCounter(key, -1, HOUR_MS)),
    lambda key, value: ("add_to_set", (key, value, len(value)), c.AddToSet(key, value, len(value))),
    lambda key, value: ("add_range_to_set", (key, (value, "z")), c.AddRangeToSet(key, (value, "z"))),
    lambda key, value: ("remove_from_set", (key, value), c.RemoveFromSet(key, value)),
    lambda key, _: ("remove_set", (key,), c.RemoveSet(key)),
    lambda key, _: ("expire_set", (key, HOUR_MS), c.ExpireSet(key, HOUR_MS)),
    lambda key, _: ("persist_set", (key,), c.PersistSet(key)),
    lambda key, value: ("insert_to_list", (key, value), c.InsertToList(key, value)),
    lambda key, value: ("remove_from_list", (key, value), c.RemoveFromList(key, value)),
    lambda key, _: ("trim_list", (key, 0, 1), c.TrimList(key, 0, 1)),
    lambda key, _: ("expire_list", (key, HOUR_MS), c.ExpireList(key, HOUR_MS)),
    lambda key, _: ("persist_list", (key,), c.PersistList(key)),
    lambda key, value: ("set_range_in_hash", (key, {value: key}), c.SetRangeInHash(key, ((value, key),))),
    lambda key, _: ("remove_hash", (key,), c.RemoveHash(key)),
    lambda key, _: ("expire_hash", (key, HOUR_MS), c.ExpireHash(key, HOUR_MS)),
    lambda key, _: ("persist_hash", (key,), c.PersistHash(key)),
)


def _reads(model: ModelCollections, key: str) -> list[tuple[str, tuple[object, ...], object]]:
    """Return each method that reads a collection, with its arguments and its expected answer."""
    scores = model.sets.get(key, {})
    items = model.lists.get(key, [])
    fields = model.hashes.get(key, {})
    ranked = sorted(scores, key=lambda value: (scores[value], value))
    return [
        ("get_counter", (key,), model.counters.get(key, 0)),
        ("get_all_items_from_set", (key,), {*scores}),
        ("get_set_count", (key,), len(scores)),
        ("get_set_contains", (key, "x"), "x" in scores),
        ("get_set_count_limited", ([key], 2), min(len(scores), 2)),
        ("get_range_from_set", (key, 0, 1), ranked[:2]),
        ("get_first_by_lowest_score_from_set", (key, 1, 9), next(filter(scores.get, ranked), None)),
        ("get_lowest_scores_from_set", (key, 0, 9, 2), ranked[:2]),
        ("get_all_items_from_list", (key,), items),
        ("get_list_count", (key,), len(items)),
        ("get_range_from_list", (key, 1, 2), items[1:3]),
        ("get_all_entries_from_hash", (key,), fields or None),
        ("get_hash_count", (key,), len(fields)),
        ("get_value_from_hash", (key, "x"), fields.get("x")),
    ]


async def _collections(storage: StorageConnection, key: str, draw: Stream) -> list[Answer]:
    model = ModelCollections()
    await storage.set_range_in_hash(key, {"x": "first"})
    model.perform(c.SetRangeInHash(key, (("x", "first"),)))
    writes = [draw.choice(_WRITES)(key, draw.choice(("x", "yy"))) for _ in range(24)]
    async with storage.create_write_transaction() as write:
        for method, arguments, _ in writes:
            getattr(write, method)(*arguments)
        values = await write.commit()
    answers: list[Answer] = [("number of writes in a commit", len(values), len(writes))]
    for (method, _, command), value in zip(writes, values, strict=False):
        answers.append((f"answer to `{method}`", value, model.perform(command)))
    for method, arguments, expected in _reads(model, key):
        answers.append((f"answer to `{method}`", await getattr(storage, method)(*arguments), expected))
    kind, method = draw.choice(
        (("sets", "get_set_ttl"), ("lists", "get_list_ttl"), ("hashes", "get_hash_ttl"))
    )
    expires = HOUR_MS / 2 < await getattr(storage, method)(key) <= HOUR_MS
    return [*answers, (f"answer whether `{method}` is about an hour", expires, (kind, key) in model.expiries)]


async def _job(storage: StorageConnection, queue: str, draw: Stream) -> list[Answer]:
    """Create a job in a queue that no worker serves, fetch it, and finish it."""
    invocation = Invocation("foreign", b"arguments", queue)
    monitoring = storage.monitoring
    job_id = await storage.create_expired_job(invocation, {"culture": "en"}, HOUR_MS)
    await storage.set_job_parameter(job_id, "user", queue)
    async with storage.create_write_transaction() as write:
        write.persist_job(job_id)
        write.set_job_state(job_id, State("Enqueued"))
        write.add_to_queue(queue, job_id)
        answers: list[Answer] = [("number of writes in a commit", len(await write.commit()), 3)]
    answers += [
        ("number of enqueued jobs", await monitoring.enqueued_count(queue), 1),
        ("enqueued jobs", [*dict(await monitoring.enqueued_jobs(queue, 0, 5))], [job_id]),
    ]
    requeues = bool(draw.below(2))
    async with await storage.fetch_next_job([queue]) as fetched:
        settle = fetched.requeue if requeues else fetched.remove_from_queue
        answers += [
            ("fetched job", fetched.job_id, job_id),
            ("answer to `renew`", await fetched.renew(), True),
            ("number of fetched jobs", await monitoring.fetched_count(queue), 1),
            ("fetched jobs", [*dict(await monitoring.fetched_jobs(queue, 0, 5))], [job_id]),
            ("state of a fetched job", (await monitoring.job_details(job_id) or {}).get("state"), "Enqueued"),
            ("answer to the end of a fetch", is_settled := await settle(), True),
        ]
    # Wait for a requeued job, because this process fetches nothing while an operator has paused it.
    fetch = storage.fetch_next_job if requeues and is_settled else storage.try_fetch_next_job
    again = await fetch([queue])
    archived = State("Archived", "done", {"by": queue})
    async with again or nullcontext(), storage.create_write_transaction() as write:
        if again is not None:
            write.remove_from_queue(again)
        write.set_job_parameter(job_id, "culture", None)
        write.add_job_state(job_id, State("Noted"))
        write.set_job_state(job_id, archived)
        write.expire_job(job_id, HOUR_MS)
        values = await write.commit()
    data = await storage.get_job_data(job_id)
    state = await storage.get_state_data(job_id)
    return [
        *answers,
        ("second fetched job", again and again.job_id, job_id if requeues else None),
        ("number of writes in a commit", len(values), 4 + requeues),
        ("invocation", data and data.invocation, invocation),
        ("parameters", data and data.parameters, {"culture": None, "user": queue}),
        ("state", state and State(state.name, state.reason, dict(state.data)), archived),
        ("answer to `get_job_parameter`", await storage.get_job_parameter(job_id, "user"), queue),
    ]


async def _locks(storage: StorageConnection, resource: str, _: Stream) -> list[Answer]:
    async with await storage.acquire_distributed_lock(resource, 1):
        rival_token = await storage.try_lock(resource, "rival", HOUR_MS)
    has_lock = await storage.try_lock(resource, "owner", HOUR_MS) > 0
    has_it_twice = False
    with suppress(DistributedLockTimeout):
        async with storage.create_write_transaction() as write:
            await write.acquire_distributed_lock(resource, 0.05)
            has_it_twice = True
    return [
        ("token for a lock that is held", rival_token, 0),
        ("answer whether it has got a free lock", has_lock, True),
        ("answer whether a transaction has got a lock that is held", has_it_twice, False),
        ("answer to `unlock` by a rival", await storage.unlock(resource, "rival"), False),
        ("answer to `unlock` by the owner", await storage.unlock(resource, "owner"), True),
    ]


async def _server(storage: StorageConnection, name: str, _: Stream) -> list[Answer]:
    await storage.announce_server(name, ServerContext(2, (name,)))
    await storage.heartbeat(name)
    monitoring = storage.monitoring
    views = (
        (monitoring.succeeded_jobs, monitoring.succeeded_list_count),
        (monitoring.processing_jobs, monitoring.processing_count),
        (monitoring.scheduled_jobs, monitoring.scheduled_count),
        (monitoring.awaiting_jobs, monitoring.awaiting_count),
        (monitoring.failed_jobs, monitoring.failed_count),
        (monitoring.deleted_jobs, monitoring.deleted_list_count),
    )
    for jobs, _count in views:
        await jobs(0, 3)  # Jobs of others are not compared.
    for _jobs, count in views:
        await count()
    await monitoring.statistics()
    await monitoring.queues()
    await monitoring.counts_by_hour("succeeded")

    async def is_listed() -> bool:
        return any(row["server_id"] == name for row in await monitoring.servers())

    was_listed = await is_listed()
    await storage.remove_server(name)
    return [
        ("answer whether an announced server is listed", was_listed, True),
        ("answer whether a removed server is listed", await is_listed(), False),
    ]


async def use_storage_api(program: Program, name: str, number: int) -> None:
    """Make the storage API calls that `number` seeds, and check their answers. The check is skipped
    if the session ends or a backup is restored meanwhile."""
    connection = program.connection
    ledger = program.ledger
    draw = Stream(number, "storage API")
    before = (ledger.era, connection.session_id)
    storage = StorageConnection(connection)
    # A restore cancels these calls, because a fetch would wait forever for a job that the backup
    # lacks.
    with trio.CancelScope() as calls, program.holder.asking(name), program.holder.fetching(name):
        ledger.ended_by_restore.append(calls)
        for part in draw.sample((_collections, _job, _locks, _server), 3):
            # Each part is checked at once, so that its commands are the last steps of the story.
            names, values, expected = zip(*await part(storage, name, draw), strict=True)
            if before == (ledger.era, connection.session_id):
                problem = (
                    f"{program.holder.lane} gets {mismatch(names, values, expected)} from the storage API"
                )
                about = About(lock=name) if part is _locks else About(key=name)
                require(values == expected, RIGHT, problem, **about)
