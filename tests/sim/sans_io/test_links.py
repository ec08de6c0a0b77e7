"""The simulated network: its faults, and that a message's fate depends on nothing else."""

from collections.abc import Callable
from dataclasses import dataclass, field

from quorker_sim.cases.devices import NetworkKnobs
from quorker_sim.sans_io.links import BURST_BYTES, KIND_SHIFT, Network
from quorker_sim.world.kernel import Callback, SimKernel
from quorker_sim.world.randomness import LATENCIES, MILLION, latency_ns
from quorker_sim.world.units import MS, SECOND


@dataclass
class Post:
    """A network that records its deliveries as (ns, item)."""

    knobs: NetworkKnobs
    seed: int = 1
    kernel: SimKernel = field(default_factory=SimKernel)
    arrived: list[tuple[int, object]] = field(default_factory=list[tuple[int, object]])
    size_of: Callable[[object], int] = len

    def __post_init__(self) -> None:
        self.network = Network(self.kernel, self.seed, self.knobs, self._deliver)
        self.network.size_of = self.size_of

    def _deliver(self, call: Callback) -> None:
        self.arrived.append((self.kernel.now, call.payload[2]))

    def items_until(self, until_ns: int) -> list[object]:
        self.kernel.run(until=until_ns)
        return [item for _, item in self.arrived]


def test_latency_distributions_are_monotonic_and_have_the_given_median() -> None:
    for name, table in LATENCIES.items():
        delays = [latency_ns(table, 1_000_000, draw) for draw in range(0, 1 << 16, 97)]
        assert delays == sorted(delays), name
        assert latency_ns(table, 1_000_000, 1 << 15) == 1_000_000, name


def test_cutting_a_link_blocks_only_one_direction() -> None:
    post = Post(NetworkKnobs())
    post.network.cut([(1, 2)])
    assert not post.network.send(1, 2, 7, "to 2")
    assert post.network.send(2, 1, 7, "to 1")
    assert post.items_until(SECOND) == ["to 1"]


def test_connection_never_duplicates_a_message() -> None:
    """A repeated refusal once made a client report "never applied" for an applied command."""
    post = Post(NetworkKnobs(duplicate_ppm=MILLION))
    post.network.send(1, 2, 7, "Raft's own")
    post.network.send(1, 2, 8, "a refusal", once=True)
    assert sorted(map(str, post.items_until(SECOND))) == ["Raft's own", "Raft's own", "a refusal"]


def test_link_that_is_cut_twice_stays_cut_after_one_repair() -> None:
    post = Post(NetworkKnobs())
    post.network.cut([(1, 2)])
    post.network.cut([(1, 2)])
    post.network.cut([(1, 2)], by=-1)
    assert not post.network.send(1, 2, 7, "one cut remains")


def test_messages_in_flight_still_arrive_after_their_link_is_cut() -> None:
    post = Post(NetworkKnobs())
    post.network.send(1, 2, 7, "under way")
    post.network.cut([(1, 2)])
    assert post.items_until(SECOND) == ["under way"]


def test_clogged_link_holds_messages_until_it_is_unclogged() -> None:
    post = Post(NetworkKnobs())
    post.network.clog([(1, 2)])
    post.network.send(1, 2, 7, "held")
    assert post.items_until(SECOND) == []
    post.network.unclog([(1, 2)])
    assert post.items_until(2 * SECOND) == ["held"]


def test_healing_the_network_restores_cut_clogged_and_lossy_links() -> None:
    post = Post(NetworkKnobs(loss_ppm=MILLION))
    post.network.clog([(1, 2)])
    post.network.cut([(2, 1)])
    post.network.heal(NetworkKnobs())
    assert post.network.send(2, 1, 7, "again")
    assert post.network.send(1, 2, 7, "unclogged")
    assert sorted(post.items_until(SECOND)) == ["again", "unclogged"]


def test_network_can_lose_or_duplicate_every_message() -> None:
    lossy = Post(NetworkKnobs(loss_ppm=MILLION))
    assert not any(lossy.network.send(1, 2, name, name) for name in range(50))
    doubling = Post(NetworkKnobs(duplicate_ppm=MILLION))
    doubling.network.send(1, 2, 7, "twice")
    assert doubling.items_until(SECOND) == ["twice", "twice"]


def test_messages_are_reordered_unless_the_in_order_setting_is_on() -> None:
    for in_order in (False, True):
        post = Post(NetworkKnobs(latency="heavy", in_order=in_order))
        for name in range(100):
            post.network.send(1, 2, name, name)
        order = post.items_until(10 * SECOND)
        assert sorted(order, key=str) == sorted(range(100), key=str)
        assert (order == list(range(100))) is in_order


def test_late_messages_arrive_long_after_they_were_sent() -> None:
    post = Post(NetworkKnobs(median_ns=MS, late_ppm=MILLION, late_max_ns=SECOND))
    for name in range(20):
        post.network.send(1, 2, name, name)
    assert len(post.items_until(2 * SECOND)) == 20
    assert post.arrived[-1][0] > 500 * MS


def test_delay_and_loss_of_a_message_do_not_depend_on_other_messages() -> None:
    """This way, removing a fault does not change all later latencies."""
    quiet, busy = (Post(NetworkKnobs(latency="exponential")) for _ in range(2))
    for other in range(100, 150):
        busy.network.send(1, 2, other, "other")
        busy.network.send(2, 1, 7, "other")
    quiet.network.send(1, 2, 7, "same")
    busy.network.send(1, 2, 7, "same")
    quiet.items_until(SECOND)
    busy.items_until(SECOND)
    assert quiet.arrived[0] in busy.arrived


def test_repeated_message_gets_its_own_random_delay_and_loss() -> None:
    post = Post(NetworkKnobs(latency="exponential"))
    for _ in range(5):
        post.network.send(1, 2, 7, "same")
    post.items_until(SECOND)
    assert len({at for at, _ in post.arrived}) == 5


def size_is_value(item: object) -> int:
    return int(str(item))


def test_link_filter_drops_only_one_kind_of_message() -> None:
    post = Post(NetworkKnobs())
    (hardship,) = post.network.hardships([(1, 2)])
    hardship.swallowed[3] = 1
    assert not post.network.send(1, 2, 3 << KIND_SHIFT | 9, "heartbeat")
    assert post.network.send(1, 2, 4 << KIND_SHIFT | 9, "another kind")
    assert post.network.send(2, 1, 3 << KIND_SHIFT | 9, "another way")
    hardship.swallowed[3] -= 1
    assert post.network.send(1, 2, 3 << KIND_SHIFT | 9, "after it")
    assert sorted(map(str, post.items_until(SECOND))) == ["after it", "another kind", "another way"]


def test_link_with_limited_bandwidth_passes_a_burst_and_then_delays_messages() -> None:
    knobs = NetworkKnobs(latency="constant", median_ns=0, bytes_per_s=100_000)
    post = Post(knobs, size_of=size_is_value)
    post.items_until(SECOND)
    for name in range(3):
        assert post.network.send(1, 2, name, BURST_BYTES)
    post.items_until(10 * SECOND)
    step = BURST_BYTES * SECOND // 100_000
    assert [at - SECOND for at, _ in post.arrived] == [0, step, 2 * step]


def test_narrow_link_drops_messages_when_its_queue_is_full() -> None:
    post = Post(NetworkKnobs(bytes_per_s=1_000, queue_bytes=50_000), size_of=size_is_value)
    taken = [post.network.send(1, 2, name, 10_000) for name in range(10)]
    assert taken == [True] * 6 + [False] * 4  # the sixth finds the queue exactly full
    assert post.network.send(2, 1, 1, 10_000)


def test_slow_link_delays_its_own_direction() -> None:
    post = Post(NetworkKnobs(latency="constant", median_ns=MS))
    post.network.hardships([(1, 2)])[0].slow_ns = 50 * MS
    post.network.send(1, 2, 7, "slow")
    post.network.send(2, 1, 7, "fast")
    post.items_until(SECOND)
    assert post.arrived == [(MS, "fast"), (51 * MS, "slow")]


def test_connection_reset_loses_both_in_flight_and_held_messages() -> None:
    post = Post(NetworkKnobs())
    post.network.connect()
    post.network.send(1, 2, 1, "under way")
    post.network.send(2, 1, 1, "other way")
    post.network.clog([(1, 2)])
    post.network.send(1, 2, 2, "held")
    post.network.reset([(1, 2)])
    post.network.unclog([(1, 2)])
    post.network.send(1, 2, 3, "over a new connection")
    assert post.items_until(SECOND) == ["other way", "over a new connection"]
    assert post.network.lost == 1


def test_healing_ends_all_link_faults() -> None:
    post = Post(NetworkKnobs(bytes_per_s=1, queue_bytes=0), size_of=size_is_value)
    post.network.send(1, 2, 1, BURST_BYTES)
    assert not post.network.send(1, 2, 2, BURST_BYTES) or not post.network.send(1, 2, 3, BURST_BYTES)
    post.network.heal(NetworkKnobs())
    assert post.network.send(1, 2, 4, BURST_BYTES)
