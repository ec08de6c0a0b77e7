"""A single host that never answers again leaves a run not tested, unless it declares that."""

import pytest

from quorker_sim import Hosts, NotTested, Simulation, Workload
from tests.sim.hosts.test_silence import AroundCrash, Lock, Server, Slow, Wedged, run


class Healthy(Server):
    def serves(self, request):
        return True


class PeerAnswersLast(AroundCrash):
    def check(self, client):
        yield from super().check(client)
        assert (yield client.ask(2, "other")).ok


class Declared(Wedged):
    may_stay_silent = True


@pytest.mark.parametrize(
    ("peer", "workload"), [(Wedged, AroundCrash), (Wedged, PeerAnswersLast), (Healthy, PeerAnswersLast)]
)
def test_silent_host_is_not_tested_although_a_peer_answers(peer, workload):
    silent = run(Wedged, peer, workload=workload)
    assert silent.violation is None
    with pytest.raises(
        NotTested, match=r"n1 never answers again: .*`may_stay_silent = True` in the class Wedged"
    ):
        silent.check()


def test_silence_can_be_declared_in_the_class_or_when_the_host_steps_down():
    class SteppingDown(Wedged):
        def serves(self, request):
            self.may_stay_silent |= request == "before" and self.has_restarted()
            return super().serves(request)

    run(Declared, Declared).check()
    run(SteppingDown, SteppingDown).check()


def test_declaration_does_not_excuse_the_silence_of_all_hosts():
    assert "never answers again" in run(Declared).violation.detail


@pytest.mark.parametrize("kind", [Slow, Lock])
def test_host_may_be_silent_for_a_minute_or_for_one_request(kind):
    run(kind, Healthy, workload=PeerAnswersLast).check()


def test_longer_wait_allows_a_longer_recovery():
    class Slower(Slow):
        def serves(self, request):
            return not self.has_restarted() or self.now_ms - self.began_ms > 200_000

    assert run(Slower, Healthy, workload=PeerAnswersLast).missing
    run(Slower, Healthy, workload=PeerAnswersLast, wait_seconds=300).check()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::quorker_sim.SimulationWarning")
def test_default_search_doubts_a_shard_that_a_crash_wedges():
    class Shard(Wedged):
        def boot(self):
            if not self.has_restarted():
                super().boot()

        def serves(self, request):
            return self.id != 1 or super().serves(request)

    class Reads(Workload):
        def request(self, client, draw):
            yield client.ask(draw.between(1, 3), "key")

    search = Simulation(Hosts(Shard, Shard, Shard), Reads).search(20)
    assert (search.verdict, "n1 never answers again" in search.missing[0]) == ("not tested", True)
