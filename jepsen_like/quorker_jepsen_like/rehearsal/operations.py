"""Carries out the procedures of docs/operate/, and the runbook's sections that lead there."""

import secrets
import shutil
from functools import partial
from pathlib import Path
from typing import Final

import trio
import trustme

from quorker.admin.members import findings_of
from quorker_core.errors import EXIT_NO_QUORUM, EXIT_REFUSED, EXIT_USAGE
from quorker_core.jobs.levels import NEWEST
from quorker_jepsen_like.rehearsal.aging import check_member
from quorker_jepsen_like.rehearsal.cluster import APP, HOSTS
from quorker_jepsen_like.rehearsal.credentials import replace_file
from quorker_jepsen_like.rehearsal.on_call import Operator, procedure
from quorker_jepsen_like.rehearsal.shell import PATIENCE_SECONDS
from quorker_jepsen_like.released import python_with
from quorker_transport.client.client import open_client

EXIT_DAMAGED: Final = 3
ADDING: Final = "operate/members.md#add-a-member-node-server-to-the-cluster"
BACKED_UP: Final = r"backup as of log index \d+"


# Upgrade ----------------------------------------------------------------------------------------


@procedure(
    "operate/upgrade.md#update-quorker-to-a-new-version-without-downtime",
    "operate/upgrade.md#roll-back-an-upgrade-downgrade",
)
async def upgrade(operator: Operator) -> None:
    """Upgrade the members and the worker from the last release, which has aged the cluster."""
    cluster = operator.cluster
    released = python_with(operator.release)

    async def install(node: int, python: Path | None) -> None:
        await cluster.stop(node)
        cluster.pythons[node] = python
        await cluster.start(node)
        await cluster.wait_ready()
        await operator.follow("quorker member ls", says=rf"{cluster.addresses[node]} +\w+ +yes")

    async with cluster.connect() as connection:
        old_level = (await connection.status()).level  # Not every release has a new level.
    await operator.run("quorker backup before-upgrade.backup", BACKED_UP)
    await operator.follow("quorker upgrade hold")
    for node in cluster.addresses:
        await install(node, None)
    await install(3, released)
    await install(3, None)
    await cluster.start_worker()
    await operator.follow("quorker upgrade status", says=rf"level +{old_level}\n")
    await operator.follow("quorker upgrade release")
    await operator.follow("quorker upgrade finish", says=f"at level {NEWEST}")
    await operator.run(f"{released} -m quorker restore before-upgrade.backup way-back", "member 1 of")
    await operator.check_data(3)


# Members ----------------------------------------------------------------------------------------


@procedure("operate/members.md#move-a-member-to-a-new-ip-address-or-host-or-change-the-leader")
async def move_member(operator: Operator) -> None:
    cluster = operator.cluster
    await cluster.stop(2)
    await cluster.wait_leader()
    await operator.follow("quorker member update", says=cluster.hosts[9])
    await operator.start_member(f"quorker node {APP} --id 2 --listen {cluster.hosts[9]}")
    await cluster.wait_ready()
    if await cluster.wait_leader() == 1:
        await operator.run("quorker member lead 2")
    await operator.follow("quorker member lead", says="leads|leader")


@procedure("operate/members.md#move-all-members-to-new-addresses")
async def move_all_members(operator: Operator) -> None:
    """Move all members to other hosts and back. At first, the operator forgets `--moved`."""
    cluster = operator.cluster
    home = dict(cluster.addresses)
    away = cluster.after_move
    start = operator.printed("quorker node")
    update = operator.printed("quorker member update 1=10.0.0.5:7701")

    def adapted(line: str, node: int) -> str:
        line = line.replace(f"--id 1 --listen {away[1]}", f"--id {node} --listen {away[node]}")
        line = line.replace(f"update 1={away[1]}", f"update {node}={away[node]}")
        for each, address in cluster.addresses.items():
            line = line.replace(away[each], address)
        return line

    await operator.run(f"quorker member update 1={home[1]}")  # The first change stores all addresses.
    await cluster.wait_replicated()
    await cluster.stop_all()
    cluster.addresses = dict(away)
    for node in away:
        await cluster.start(node)
    await operator.follow("quorker doctor", says=f"--moved {cluster.member_list}", code=EXIT_REFUSED)
    for addresses in (away, home):
        await cluster.stop_all()
        cluster.addresses = dict(addresses)
        for node in addresses:
            await operator.start_member(adapted(start, node))
        await cluster.wait_ready()
        await operator.follow("quorker doctor", says=f"member update 3={addresses[3]}", code=None)
        for node in addresses:
            await operator.run(adapted(update, node), addresses[node])
            cluster.units[node] = (APP, "--members", cluster.member_list)
        await operator.follow("quorker doctor", says="3, all answer", code=None)
        await cluster.start_worker()
        await operator.load.wait_served()
        await cluster.restart(3)
        await operator.check_data(3)


@procedure(
    ADDING,
    "operate/members.md#remove-or-replace-a-dead-member",
    "operate/members.md#rules-for-changing-members",
    "runbook.md#member_unreachable",
    "runbook.md#member_behind",
    short=True,
)
async def replace_dead_member(operator: Operator) -> None:
    cluster = operator.cluster
    await cluster.kill(3)
    await operator.wait_finding("member_unreachable")
    await cluster.wait_leader()
    await operator.follow("quorker member remove", says="removed")
    del cluster.addresses[3]
    await add_member(operator, 4)
    await operator.follow("quorker member ls", says=rf"{cluster.hosts[4]} +\w+ +yes")


async def add_member(operator: Operator, node: int) -> None:
    """Add a member with the printed commands, whose example has the id 4 and joins member 1."""
    cluster = operator.cluster

    def adapted(line: str) -> str:
        line = line.replace(f"--join {cluster.hosts[1]}", f"--join {cluster.addresses[min(cluster.running)]}")
        line = line.replace(cluster.hosts[4], cluster.hosts[node])
        return line.replace("--id 4", f"--id {node}").replace(" 4=", f" {node}=")

    cluster.data[node] = cluster.directory / f"data/added-{node}"
    await operator.start_member(adapted(operator.printed("quorker node tasks:app --id 4")))
    await operator.run(adapted(operator.printed("quorker member add")), "votes")
    await operator.check_data(node)


@procedure("runbook.md#no_leader", "runbook.md#follow-the-plan-of-quorker-doctor")
async def lose_majority_for_a_while(operator: Operator) -> None:
    cluster = operator.cluster
    await cluster.kill(2, 3)
    await operator.wait_finding("no_leader")
    await operator.follow(
        "quorker doctor", "--timeout 10", says="PLAN(?s:.*)Start members 2", code=EXIT_REFUSED
    )
    await operator.follow("quorker member remove", "9 --timeout 3", code=EXIT_NO_QUORUM)
    await cluster.recover()


# Damaged data -----------------------------------------------------------------------------------


@procedure("operate/members.md#repair-damaged-data", "operate/members.md#a-corrupt-log-or-snapshot")
async def repair_corruption(operator: Operator) -> None:
    cluster = operator.cluster
    for node, folder in ((1, "wal"), (2, "snap")):
        data = cluster.data_path(node)
        await cluster.stop(node)
        await operator.follow("quorker wal", says="snapshot", DIRECTORY=data)
        for path in (data / folder).iterdir():
            _damage(path)
        await operator.follow("quorker wal", code=EXIT_DAMAGED, DIRECTORY=data)
        await cluster.start(node)
        await operator.check_data(node)
        operator.check(list(data.rglob("*.damaged-*")), f"member {node} has kept no damaged files")
        await operator.follow("quorker status", says="3 vote, 1 may fail")


def _damage(path: Path) -> None:
    with path.open("r+b") as file:
        file.seek(5000)
        file.write(b"\xa5" * 100)


@procedure(
    "operate/members.md#a-replaced-disk-or-a-lost-identity",
    "runbook.md#member_rejoining",
    "runbook.md#members_disagree",
)
async def replace_disk(operator: Operator) -> None:
    cluster = operator.cluster
    await cluster.kill(3)
    await operator.follow("quorker backup", says=BACKED_UP, FILE="n3.backup", DIRECTORY=cluster.data_path(3))
    shutil.rmtree(cluster.data_path(3))
    await operator.start_member(operator.printed("quorker node"))
    await operator.check_data(3)
    await operator.follow("quorker doctor", says="3, all answer")
    await cluster.kill(3)
    shutil.rmtree(cluster.data_path(3))
    await cluster.start(3)
    await operator.check_data(3)


@procedure("runbook.md#files_missing")
async def replace_deleted_files(operator: Operator) -> None:
    cluster = operator.cluster
    data = cluster.data_path(3)
    (data / "IDENT").unlink()
    await operator.wait_finding("files_missing")
    await operator.follow("quorker backup", FILE="deleted-files.backup")
    await cluster.stop(3)
    shutil.rmtree(data)
    await cluster.start(3)
    await operator.check_data(3)


@procedure("operate/members.md#a-second-or-a-replaced-cluster", "runbook.md#second_cluster")
async def end_second_cluster(operator: Operator) -> None:
    """Let a member begin a cluster of its own on a new disk, and bring it back."""
    cluster = operator.cluster
    data = cluster.data_path(3)
    (host, port) = cluster.addresses[3].split(":")
    await cluster.kill(3)
    shutil.rmtree(data)
    with operator.load.may_lose_jobs():
        await operator.start_member(f"quorker node {APP} --id 3")
        await operator.wait_finding("second_cluster")
        await operator.follow("quorker doctor", says="second_cluster", code=EXIT_REFUSED)
        await operator.follow("quorker status --address", says="second_cluster", HOST=host, PORT=port)
        await operator.follow("quorker job ls", HOST=host, PORT=port)
        await cluster.stop(3)
    data.rename(data.with_name("aside"))
    await operator.start_member(f"quorker node {APP} --id 3 --join {cluster.addresses[1]} --rejoin-if-empty")
    await operator.check_data(3)


@procedure(
    "operate/members.md#where-jobs-are-stored-on-disk",
    "operate/backup.md#restore-a-copy-of-a-directory-or-a-volume-snapshot",
)
async def copy_directory(operator: Operator) -> None:
    """Start a copy of a directory by mistake, and then restore it."""
    cluster = operator.cluster
    await operator.follow("quorker backup", "before-copy.backup --no-history", says=BACKED_UP)
    await cluster.stop(3)
    data = cluster.data_path(3)
    names = {path.name for path in data.iterdir()}
    operator.check({"IDENT", "STATE.0", "STATE.1", "wal", "snap", "history"} <= names, f"{data}: {names}")
    copy = partial(shutil.copytree, ignore=shutil.ignore_patterns("*.sock"))
    await trio.to_thread.run_sync(copy, data, cluster.directory / "copy")
    await cluster.start(3)
    await cluster.wait_ready()
    line = f"quorker node {APP} --id 3 --data copy --listen {cluster.hosts[8]} --workers 0"
    await operator.run(line, "was copied", EXIT_REFUSED)
    await operator.follow("quorker restore", says="member 1 of", COPY="copy", NEW_DIRECTORY="from-copy")
    await operator.check_data(3)


@procedure("operate/backup.md#make-a-staging-cluster")
async def make_staging_cluster(operator: Operator) -> None:
    cluster = operator.cluster
    address = cluster.hosts[8]
    key = cluster.directory / "staging.key"
    tls = cluster.machines[address.partition(":")[0]].tls
    replace_file(key, secrets.token_urlsafe(32).encode())
    await operator.follow("quorker backup", says=BACKED_UP)
    await operator.follow("quorker restore", says="are paused")
    line = f"{operator.printed('quorker node')} --tls-certificate {tls.certificate} --tls-key {tls.key}"
    staging = await operator.start(line, "is up")
    async with open_client([address], secret=key, tls=tls, default_timeout=PATIENCE_SECONDS) as member:
        await check_member(member, operator.past)
        found = await member.status()
    operator.check(found.addresses == ((1, address),), f"staging knows the addresses {found.addresses}")
    production = await operator.run("quorker status", "identity")
    operator.check(found.cluster_identity not in production.out, "staging has the identity of production")
    await operator.run(f"quorker status --address {address}", "secret", EXIT_USAGE)
    await staging.stop()


# Backups ----------------------------------------------------------------------------------------


@procedure("operate/backup.md#schedule-and-monitor-backups", "runbook.md#backup_old")
async def renew_old_backup(operator: Operator) -> None:
    await operator.run("quorker backup nightly.backup --warn-after 1s", BACKED_UP)
    await operator.wait_finding("backup_old")
    await operator.follow("quorker backup", "--warn-after 8d", says=BACKED_UP, FILE="nightly.backup")
    await operator.wait_finding("backup_old", is_reported=False)
    await operator.follow("quorker status", says="backup .* ago")


@procedure("operate/backup.md#compress-or-upload-a-backup-through-a-pipe")
async def back_up_through_pipe(operator: Operator) -> None:
    await operator.follow("(umask", says=BACKED_UP)
    await operator.follow("gunzip", says=r"history +[\d,]{4,} finished jobs")


@procedure("operate/backup.md#make-a-backup", "operate/backup.md#restore-from-a-backup", short=True)
async def back_up_and_restore(operator: Operator) -> None:
    """Restore three members, while the worker and the clients keep running."""
    cluster = operator.cluster
    await cluster.stop(1)
    await operator.start_member(operator.printed("quorker node tasks:app &"))
    await operator.follow("quorker job enqueue", says="welcome, 42")
    with operator.load.may_lose_jobs():
        await operator.follow("quorker backup shop.backup", says=BACKED_UP)
        await _give_up_members(operator)
    name, _, value = operator.printed("export").removeprefix("export ").partition("=")
    operator.variables[name] = value
    await operator.follow("for id", says="member 3 of cluster shop")
    await operator.start_member(operator.printed("quorker node tasks:app --id 1"))
    await operator.start_member(operator.printed("quorker node tasks:app --id 2"))
    await operator.start_member(f"quorker node {APP} --id 3 --data data/n3 --listen {cluster.hosts[3]}")
    await operator.follow("quorker job ls", says="Succeeded")
    await operator.check_data(2)


async def _give_up_members(operator: Operator) -> None:
    """Stop all members, and delete the directories that earlier procedures have made."""
    cluster = operator.cluster
    await cluster.stop_all()
    cluster.addresses = {1: cluster.hosts[1]}
    cluster.data = {}
    shutil.rmtree(cluster.directory / "data", ignore_errors=True)


@procedure(
    "operate/backup.md#back-up-the-directory-of-a-stopped-member",
    "operate/backup.md#restore-without-starting-jobs",
    "runbook.md#restore_paused",
)
async def restore_paused(operator: Operator) -> None:
    """Back up a stopped member, and restore one member whose jobs wait for the operator."""
    cluster = operator.cluster
    await operator.run("quorker workers pause * --yes")
    charged = await operator.new_job("charge_card", 7, "Enqueued")
    with operator.load.may_lose_jobs():
        leader = await cluster.wait_leader()
        await cluster.stop(leader)
        line = operator.printed("quorker backup survivor.backup")
        await operator.run(line.replace("/var/lib/quorker", str(cluster.data_path(leader))), BACKED_UP)
        await _give_up_members(operator)
    await operator.run("mv survivor.backup shop.backup")
    await operator.follow("quorker restore shop.backup", says="are paused")
    await operator.start_member(operator.printed("quorker node"))
    await operator.wait_finding("restore_paused")
    await cluster.start_worker()
    await operator.follow("quorker job delete", says="deleted 1 job")
    await operator.follow("quorker restore resume", says=r"resumed \d+ queues? and [\d,]{4,} schedules")
    await operator.wait_finding("restore_paused", is_reported=False)
    await operator.wait_state(charged, "Deleted")
    await operator.check_data(1)


@procedure("operate/backup.md#disaster-recovery-recover-from-a-lost-majority", ADDING)
async def recover_from_lost_majority(operator: Operator) -> None:
    cluster = operator.cluster
    with operator.load.may_lose_jobs():
        # A stale backup has only what its member has, so let that member catch up first.
        await operator.check_data(2)
        await cluster.kill(*(node for node in cluster.addresses if node != 2))
        await operator.wait_finding("no_leader")
        await operator.follow(
            "quorker doctor", "--timeout 10", says="--stale(?s:.*)--id 2", code=EXIT_REFUSED
        )
        await operator.follow("quorker backup", says=BACKED_UP)
        await _give_up_members(operator)
    cluster.addresses = {2: cluster.hosts[2]}
    cluster.machines[HOSTS[2]].certify(cluster.authority, "quorker-node-2")
    await operator.follow("quorker restore", says="member 2 of cluster shop")
    await operator.start_member(operator.printed("quorker node tasks:app --data"))
    await operator.follow("quorker job ls", says="Succeeded")
    for node in (1, 3):
        await add_member(operator, node)


# Security ---------------------------------------------------------------------------------------


@procedure(
    "operate/security.md#secure-the-cluster-with-a-shared-secret",
    "operate/security.md#enable-tls-to-encrypt-the-traffic",
    "operate/security.md#rotate-the-secret-or-certificates",
)
async def rotate_credentials(operator: Operator) -> None:
    cluster = operator.cluster
    machines = cluster.machines.values()
    stolen = shutil.copytree(cluster.desk.folder, cluster.directory / "stolen")
    await operator.follow("(umask")
    operator.check(not (cluster.directory / "key").stat().st_mode & 0o077, "other users can read the secret")
    for machine in machines:
        replace_file(machine.folder / "key.next", (cluster.directory / "key").read_bytes())
    await operator.run("quorker member ls --secret-file key")
    for machine in machines:
        await operator.run(f"cd {machine.folder} && {operator.printed('mv')}")
    await operator.run(f"quorker status --secret-file {stolen}/key", "secret", EXIT_USAGE)

    old = cluster.desk.tls.authority.read_bytes()
    new = trustme.CA()
    for machine in machines:
        machine.trust(old, new.cert_pem.bytes())
    for machine in machines:
        machine.certify(new)
    cluster.authority = new
    await operator.run("quorker member ls")
    for machine in machines:
        machine.trust(new.cert_pem.bytes())
    old_files = f"--tls-certificate {stolen}/host.pem --tls-key {stolen}/host.pem"
    await operator.run(f"quorker status {old_files}", "certificate", EXIT_USAGE)
    for node in cluster.addresses:
        await cluster.restart(node)
        await cluster.wait_ready()


@procedure("runbook.md#certificate_expiring", "runbook.md#certificate_expired")
async def renew_certificate(operator: Operator) -> None:
    cluster = operator.cluster
    machine = cluster.machines[cluster.addresses[3].partition(":")[0]]
    machine.certify(cluster.authority, days_left=5)
    await operator.wait_finding("certificate_expiring")
    await operator.follow("quorker status", says="certificate of member 3 expires")
    async with cluster.connect(3) as member:
        machine.certify(cluster.authority, days_left=-1)
        codes = [each.code for each in await findings_of(member, await member.status())]
    operator.check("certificate_expired" in codes, f"member 3 reports only {codes}")
    await operator.run(f"quorker status --address {cluster.addresses[3]}", "expired", EXIT_USAGE)
    machine.certify(cluster.authority)
    operator.check("certificate" not in str(await cluster.findings()), "the renewal is not noticed")


# Settings and debugging -------------------------------------------------------------------------


@procedure("operate/plan.md#how-much-ram-a-member-needs", short=True)
async def lower_memory_limit(operator: Operator) -> None:
    await operator.follow("quorker store set", "1000")
    await operator.run("quorker store show", "1000 MiB")
    await operator.run("quorker store set --max-mib 1536")


@procedure("operate/members.md#record-a-member")
async def record_members(operator: Operator) -> None:
    cluster = operator.cluster
    await cluster.stop_all()
    for node in cluster.addresses:
        await cluster.start(node, "--record", f"n{node}.rec")
    await operator.load.wait_served()
    await cluster.stop_all()
    await cluster.start_all()
    await operator.follow("quorker sim replay-recording", says="members.html")
