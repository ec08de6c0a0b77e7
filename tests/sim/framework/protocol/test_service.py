"""Other protocols run under the simulator's network, disks, clocks and crashes."""

from __future__ import annotations

import pytest

from quorker_core.errors import InvalidInput
from quorker_sim.cases.case import Case, ClockKnobs, Fault, FaultKind, Op, OpKind, Point, Trap
from quorker_sim.cases.course import CourseChanged
from quorker_sim.cases.replay import token_of
from quorker_sim.framework.on_hosts import FAULTS
from quorker_sim.framework.protocol import Host, Service, find, run
from quorker_sim.framework.protocol.search import drawn
from quorker_sim.world.units import MS

COUNTER = """
from quorker_sim.framework.protocol import Host, Service, check


class Counter(Host):  # a new object at each start: a crash forgets all but self.files
    def boot(self):
        self.count = 0

    def on_message(self, source, message):
        self.count += 1
        self.send(source, self.count)


class Counting(Service):
    hosts = (Counter,)  # host 1; the client is host 0

    def begin(self):
        self.highest = 0

    def request(self, draw):  # called at random times during the faults
        self.send(1, "count")

    def on_answer(self, source, count):
        assert count > self.highest, f"{count} after {self.highest}"
        self.highest = count

    def judge(self, hosts):  # after the faults, a power cut and a restart
        pass


check(Counting)  # raises the AssertionError, with the story of the smallest run
"""


class Quiet(Service):
    """A client that sends requests to host 1 and checks nothing."""

    def request(self, draw):
        self.send(1, "please")

    def on_answer(self, source, message):
        pass

    def judge(self, hosts):
        pass


def one_request(hosts, *plan, traps=(), **knobs):
    ops = (Op(5 * MS, OpKind.PROPOSE, 0),)
    return Case(voters=hosts, chaos_ns=50 * MS, ops=ops, plan=plan, traps=traps, **knobs)


# ---------------------------------------------------------------------- messages


class Sender(Host):
    def boot(self):
        self.send(2, self.machine.world.kernel.now)
        self.after(1, self.boot)

    def on_message(self, source, message):
        pass


class Listener(Host):
    def boot(self):
        self.last_ns = self.machine.world.kernel.now

    def on_message(self, source, sent_ns):
        assert sent_ns >= self.last_ns, "it was sent before my start, or before another message"
        self.last_ns = sent_ns


class Connected(Quiet):
    hosts = (Sender, Listener)


class Datagrams(Connected):
    connections = False


@pytest.mark.slow
def test_connections_deliver_in_order_and_close_when_a_process_ends():
    assert find(Connected, 20) is None


def test_datagrams_can_arrive_out_of_order():
    violation = find(Datagrams, 40).violation
    assert violation.oracle.startswith("test_service.py:")


class Three(Connected):
    hosts = (Sender, Listener, Listener)


@pytest.mark.parametrize("kind", FAULTS)
def test_each_fault_has_its_effect_on_a_service(kind):
    report = run(Three, one_request(3, Fault(10 * MS, kind, 10 * MS, amount=4)))
    assert (report.violation, report.sometimes[f"fault {kind}"]) == (None, 1)


@pytest.mark.slow
def test_seeds_generate_every_kind_of_fault():
    assert {fault.kind for seed in range(200) for fault in drawn(Three, seed).plan} == set(FAULTS)


def test_receiver_gets_a_copy_of_the_message():
    class Changing(Host):
        def on_message(self, source, message):
            if source == 0:
                said = [1]
                self.send(1, said)
                said.append(2)
            else:
                assert message == [1]
                self.send(0, "done")

    class Told(Quiet):
        hosts = (Changing,)

        def begin(self):
            self.answers = []

        def on_answer(self, source, message):
            self.answers.append((source, message))

        def judge(self, hosts):
            assert self.answers == [(1, "done")]

    assert run(Told, one_request(1)).violation is None


# ---------------------------------------------------------------------- processes


class Careless(Host):
    """A host that tries to undo its write after it has crashed."""

    def boot(self):
        self.found = self.files.listdir("")

    def on_message(self, source, message):
        try:
            self.files.create("new")
        finally:
            self.files.unlink("new")


@pytest.mark.parametrize("seed", range(4))
def test_crash_stops_the_code_at_once(seed):
    class Kept(Quiet):
        hosts = (Careless,)

        def has_recovered(self):
            return True

        def judge(self, hosts):
            self.world.note(f"found {hosts[1].found}")

    trap = Trap(Point.PERSIST_ISSUED, 1, 5 * MS)
    lines = []
    report = run(Kept, one_request(1, traps=(trap,), seed=seed), lines.append)
    assert report.violation is None
    assert not any("unlink" in line for line in lines)
    assert any("persist-issued: n1 is killed" in line for line in lines)


def test_frozen_process_acts_when_it_resumes():
    class Answering(Host):
        def on_message(self, source, message):
            self.send(0, message)

    class Late(Quiet):
        hosts = (Answering,)

        def on_answer(self, source, message):
            assert 40 <= self.now_ms < 50
            self.world.note("answered")

    pause = Fault(1 * MS, FaultKind.PAUSE, 39 * MS)
    report = run(Late, one_request(1, pause))
    assert (report.violation, report.sometimes["answered"]) == (None, 1)


def test_timers_follow_the_clock_of_their_host():
    class Timed(Host):
        def boot(self):
            self.after(20, self.ring)

        def ring(self):
            assert self.now_ms == 20
            self.machine.world.note(f"rings at {self.machine.world.kernel.now // MS} ms")

        def on_message(self, source, message):
            pass

    class Slow(Quiet):
        hosts = (Timed,)

    slower = Fault(10 * MS, FaultKind.CLOCK_RATE, 0, amount=-90_000)
    report = run(Slow, one_request(1, slower, clocks=(ClockKnobs(0, 5),)))
    assert (report.violation, report.sometimes["rings at 20 ms"]) == (None, 1)


# ---------------------------------------------------------------------- what is found


def test_service_that_does_not_recover_is_reported_as_a_violation():
    class Deaf(Host):
        def on_message(self, source, message):
            pass

    class Hopeful(Quiet):
        hosts = (Deaf,)

        def has_recovered(self):
            return False

    assert run(Hopeful, one_request(1)).violation.oracle == "recovery"


@pytest.mark.slow
def test_check_finds_the_bug_of_a_counter():
    """The error's note has a command that repeats the smallest run."""
    names = {}
    with pytest.raises(AssertionError) as caught:
        exec(compile(COUNTER, "page.py", "exec"), names)  # noqa: S102
    story, again = caught.value.__notes__
    assert "n1      crashes" in story or "n1      loses power" in story
    lines = []
    report = eval(again.removeprefix("Again: "), {**names, "run": run, "print": lines.append})
    assert report.violation.oracle.startswith("page.py:")
    assert lines


def test_replay_token_reproduces_the_same_run():
    case = drawn(Datagrams, 3)
    assert run(Datagrams, token_of(case)).digest == run(Datagrams, case).digest


def test_token_of_other_sources_warns_if_it_passes(monkeypatch):
    token = token_of(one_request(2))
    monkeypatch.setattr("quorker_sim.cases.replay.code_hash", lambda _: "other")
    with pytest.warns(CourseChanged, match="miss its bug"):
        assert run(Connected, token).violation is None


def test_case_with_another_number_of_hosts_is_refused():
    with pytest.raises(InvalidInput, match="this case has 3 hosts, and Connected 2"):
        run(Connected, one_request(3))


def test_fault_that_only_applies_to_quorker_is_refused():
    with pytest.raises(InvalidInput, match="transfer strikes only members of quorker; use crash, "):
        run(Connected, one_request(2, Fault(0, FaultKind.TRANSFER, 0)))
