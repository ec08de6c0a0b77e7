"""Enqueues, lists and deletes more jobs than one command, page or chunk holds.

The jobs wait in a queue that no worker serves, because running them would take most of the time.
Once deleted, they fill the chunks of histories, snapshots and backups.
"""

from dataclasses import replace

from quorker import Call
from quorker_core.jobs.commands.bounds import JOBS_PER_COMMAND_MAX
from quorker_core.jobs.records.lifecycle import DELETED, WAITING
from quorker_sim.stories.events import Trait
from quorker_sim.workloads.an_app.api_user import ApiUser
from quorker_sim.workloads.an_app.calls import IDLE, TaskCall
from quorker_sim.workloads.an_app.program import Program
from quorker_sim.workloads.an_app.timeline import AS_ASKED, name_of, require
from quorker_sim.world.randomness import Stream


def _chains(program: Program, name: str, draw: Stream) -> dict[str, Call[object]]:
    """Return calls and short chains, by the name of their last `TaskCall`. With large arguments,
    the limits of bytes come before those of jobs."""
    chains: dict[str, Call[object]] = {}
    is_large = bool(draw.below(3))
    queue = {"queue": IDLE}
    for number in range(JOBS_PER_COMMAND_MAX + draw.between(1, 120)):
        call = TaskCall(f"{name}-{number}", "plain", using=queue, options=queue, is_large=is_large)
        if chains and not draw.below(5):
            behind, chain = chains.popitem()
            chains[call.name] = chain.then(
                program.prepare(replace(call, options={**queue, "behind": behind}))
            )
        else:
            chains[call.name] = program.prepare(call)
    return chains


async def fill(program: Program, user: ApiUser, name: str, draw: Stream) -> None:
    app = program.app
    ledger = program.ledger
    chains = _chains(program, name, draw)
    era = ledger.era
    batch = app.batch(name) if draw.below(2) else None
    program.tell(f"enqueues {len(chains)} calls and chains", Trait.ENQUEUE)
    if batch is None:
        handles = await app.aenqueue_many(chains.values())
    else:
        async with batch:
            handles = [*map(batch.add, chains.values())]
    if era != ledger.era:
        return
    names = [job and name_of(job) for job in (program.timeline.jobs.get(each.id) for each in handles)]
    require(names == [*chains], AS_ASKED, f"the handles of {name} are not those of its calls", key=IDLE)
    await user.use("Monitoring.enqueued_jobs", queue=IDLE, limit=draw.between(400, 900))
    if batch is not None:
        await user.use("BatchHandle.members", batch)
    if batch is not None and draw.below(2):
        await user.use("BatchHandle.cancel", batch)
    else:
        await user.use("Queues.purge", name=IDLE, task="", state=WAITING)
    await user.use("App.results", jobs=handles + handles[:300], return_exceptions=True)
    await user.use("Monitoring.jobs", state=DELETED, limit=draw.between(400, 900))
    ledger.world.note("chunks filled")
