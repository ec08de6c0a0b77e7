"""`quorker node MODULE:Class` runs a member of a user's state machine."""

import trio

from quorker.cli import serving
from quorker.connection_context import new_monitor
from quorker.machines import StateMachine, open_member
from quorker_core.errors import ConfigurationError
lazy from quorker.cli.node import NodeOptions


async def run_machine(machine: type[StateMachine], options: NodeOptions) -> None:
    """Run a member until a signal stops it."""
    for name in (
        "workers",
        "queues",
        "lease",
        "preload",
        "grace_period",
        "keep_processes",
        "dashboard",
        "record",
    ):
        if getattr(options, name):
            raise ConfigurationError(
                f"--{name.replace('_', '-')} is for job stores, and {machine.__name__} is a state machine: leave it out"
            )
    member = open_member(
        machine,
        options.data_dir,
        **options.member_arguments(),
        cluster=options.cluster or "default",
        observe=None if options.http is None else new_monitor(options.http).observe,
    )

    async def serve() -> None:
        async with member as connection:
            status = await connection.status()
            address = dict(status.addresses).get(options.node_id) or options.listen
            where = f"cluster {status.cluster_id}, {address}, data {options.data_dir}"
            serving.announce(f"node {options.node_id} is up: {where} (Ctrl-C stops)")
            serving.notify_ready()
            await trio.sleep_forever()

    stopping = serving.until_stopped(f"node {options.node_id}", at_eof=options.stop_at_eof)
    async with stopping as stop, trio.open_nursery() as nursery:
        nursery.start_soon(serve)
        await stop.wait()
        nursery.cancel_scope.cancel()  # A cancelled member still hands its leadership over.
