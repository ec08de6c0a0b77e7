"""Members whose stored addresses are gone find each other with `--moved`. test_member_advice.py
carries out the plans of `quorker doctor` for them."""

from dataclasses import replace

import pytest
import trio

from quorker.members.loopback_addresses import free_addresses
from quorker_core.errors import ConfigurationError, IdentityMismatch, QuorkerError
from quorker_core.member.membership_changes import Action, MemberChange, table_in
from quorker_jepsen_like.waiting import wait_until
from quorker_transport.member.start import open_node
from tests.e2e.cluster.test_copied_directories import copy_all, move
from tests.support.calls import count_up
from tests.support.local_cluster import cluster_configs, local_cluster

pytestmark = [pytest.mark.trio, pytest.mark.slow]


def addresses_of(cluster):
    return {number: config.listen for number, config in cluster.configs.items()}


def stored_in(node):
    return {number: place.address for number, place in table_in(node.replica.store).places.items()}


def new_addresses():
    return dict(enumerate(free_addresses(3), 1))


async def start_and_stop(config):
    async with open_node(config):
        pass


async def restart_at(cluster, addresses, **options):
    await cluster.stop(*cluster.running)
    for number, address in addresses.items():
        cluster.configs[number] = replace(cluster.configs[number], listen=address, **options)
    await cluster.start(*addresses)


async def move_all(cluster, addresses):
    await restart_at(cluster, addresses, moved=addresses)
    await cluster.elect(1)
    for number, address in addresses.items():
        await cluster[2].change_member(MemberChange(Action.UPDATE, number, address))
    await cluster.wait_equal()


async def test_moved_stores_nothing_and_holds_only_for_its_start(cluster, caplog):
    old, new = addresses_of(cluster), new_addresses()
    await move(cluster, 3, old[3])
    await cluster.wait_equal()
    await restart_at(cluster, new, moved={**new, 9: free_addresses(1)[0]})
    await count_up(await cluster.elect(1))
    assert stored_in(cluster[1]) == old
    assert f"`quorker member update 2={new[2]}`" in caplog.text
    await wait_until(lambda: "--moved names node 9, which is not" in caplog.text, "it warns")
    await restart_at(cluster, new, moved={}, members=new)
    assert dict(cluster[1].status_now().addresses) == old


@pytest.mark.parametrize("is_stored", [True, False])
async def test_members_swap_their_addresses_move_back_and_then_follow_an_update(cluster, is_stored):
    old = addresses_of(cluster)
    if is_stored:
        await move(cluster, 3, old[3])
    await move_all(cluster, {1: old[2], 2: old[3], 3: old[1]})
    await move_all(cluster, old)
    assert stored_in(cluster[1]) == old
    await cluster.stop(3)
    await move(cluster, 3, *free_addresses(1))


async def test_member_that_has_missed_an_earlier_move_takes_part(cluster):
    await cluster.elect(1)
    await cluster.stop(3)
    await move(cluster, 3, *free_addresses(1))
    await move_all(cluster, new := new_addresses())
    assert stored_in(cluster[3]) == new


@pytest.mark.parametrize("is_stored", [True, False])
async def test_copies_exit_unchanged_while_their_originals_run(cluster, tmp_path, is_stored):
    if is_stored:
        await move(cluster, 3, cluster[3].address)
    async with local_cluster(tmp_path / "copies", start=False) as copies:
        await copy_all(cluster, copies)
        for config in copies.configs.values():
            before = (config.data_dir / "STATE.0").read_bytes()
            with pytest.raises(IdentityMismatch, match=r"still runs at .* stop it first"):
                await start_and_stop(replace(config, moved=config.members))
            assert (config.data_dir / "STATE.0").read_bytes() == before


@pytest.mark.parametrize("option", ["rejoin", "rejoin_if_empty"])
async def test_member_that_has_lost_its_disk_asks_at_the_new_addresses(cluster, tmp_path, option):
    await count_up(await cluster.elect(1))
    cluster.configs[3] = replace(cluster.configs[3], data_dir=tmp_path / "empty", **{option: True})
    with trio.fail_after(40):
        await restart_at(cluster, new := new_addresses(), moved=new)
    await wait_until(lambda: not cluster[3].status_now().rejoining, "it has its vote again")


async def test_member_whose_data_was_left_behind_begins_no_cluster(tmp_path):
    config, *_ = cluster_configs(tmp_path)
    with pytest.raises(ConfigurationError, match="n1 has no member's data"):
        await start_and_stop(replace(config, members={}, moved=config.members))
    assert not (config.data_dir / "IDENT").exists()


@pytest.mark.parametrize(
    ("moved", "error"),
    [
        ({2: "nowhere"}, "new address of node 2"),
        ({1: "127.0.0.1:1", 2: "127.0.0.1:1"}, "two members share one address"),
    ],
)
async def test_invalid_addresses_are_refused(tmp_path, moved, error):
    with pytest.raises(QuorkerError, match=error):
        await start_and_stop(cluster_configs(tmp_path, moved=moved)[0])
