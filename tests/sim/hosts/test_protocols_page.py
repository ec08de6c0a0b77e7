"""The examples of docs/simulate/protocols.md do what the page says."""

import re

import pytest

from quorker_sim import Host, Hosts, Simulation, Workload
from tests.support.manual import ROOT

PAGE = (ROOT / "docs/simulate/protocols.md").read_text()
CODE = "".join(re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL))


def example(name, without=""):
    names = {}
    exec(CODE.replace(without, ""), names)  # noqa: S102
    return names[name]


class Counting(Workload):
    def request(self, client, draw):
        seen = max((call.value for call in self.cluster.history if call.ok), default=0)
        call = yield client.ask(1, "next")
        assert not call.ok or call.value > seen


class Counter(Host):
    def boot(self):
        self.count = 0
        if "state" in self.files.listdir(""):
            self.count = self.files.size(self.files.open("state"))

    def on_message(self, source, message):
        pass

    def on_request(self, request, reply):
        self.count += 1
        self.save(self.count * b".")
        reply(self.count)


@pytest.mark.slow
@pytest.mark.parametrize("without", ["", "self.files.fdatasync(file)", 'self.files.fsync_dir("")'])
def test_durable_write_needs_both_syncs(without):
    class Saving(Counter):
        save = example("save", without)

    assert bool(Simulation(Hosts(Saving), Counting).search(100).failure) == bool(without)


@pytest.mark.parametrize("leaders", [{1}, {1, 2}])
def test_invariant_sees_all_hosts(leaders):
    class Voter(Counter):
        def boot(self):
            self.term = 1
            self.is_leader = self.id in leaders

    run = Simulation(Hosts(Voter, Voter), example("one_leader"), faults=[]).run(0)
    assert bool(run.violation) == (len(leaders) > 1)
