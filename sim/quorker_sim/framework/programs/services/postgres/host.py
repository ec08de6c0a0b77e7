"""Drives a real PostgreSQL server in lock-step with the simulation.

At most one backend runs at any real moment, and simulated time stands still meanwhile. A backend
runs until it has answered, or until the server's log says that it waits for a lock. It is then
*parked* with SIGSTOP, because one COMMIT can free several waiters, which would race in real time.
The seed chooses which of the freed ones continues first.
"""

from __future__ import annotations

import atexit
import math
import os
import re
import select
import shutil
import signal
import socket
import struct
import time
from collections import deque
from contextlib import suppress
from pathlib import Path

from quorker_core.errors import InvalidInput
from quorker_sim.framework.programs.processes.named import program_of
from quorker_sim.framework.programs.services.service import Engine, Service, Session as Peer
from quorker_sim.framework.programs.services.postgres.server import PATIENCE_SECONDS, Server, initialised
from quorker_sim.framework.programs.services.postgres.sql_text import OUTSIDE, SETTING, TIMEOUTS, rewritten, seconds_of
from quorker_sim.framework.programs.disk.turns import TURNS
from quorker_sim.world.violation import Violation
from quorker_transport.machine import REAL, running_on

WITHOUT = os.environ.get("STACK_WITHOUT", "").split()  # turns parts off, to measure what they are worth
CANCEL, ENCRYPTION = 80877102, (80877103, 80877104)
ENDED_BY = {b"Q": b"Z", b"S": b"Z", b"F": b"Z", b"P": b"1", b"B": b"2", b"C": b"3", b"D": b"Tn", b"E": b"CIs"}
TIMED_OUT = (
    (b"57014", b"canceling statement due to statement timeout"),
    (b"55P03", b"canceling statement due to lock timeout"),
    (b"25P03", b"terminating connection due to idle-in-transaction timeout"),
)
REAL_IN_BIND = re.compile(rb"\0\0\0[\x03-\x23](now|today|tomorrow|yesterday|%s)\0" % b"|".join(TIMEOUTS))


class Postgres(Service):
    """Describes a host with PostgreSQL. Each run starts from what `sql` and `setup` have made.

    `setup` is a program such as "manage.py migrate". It runs once, in a simulation without faults,
    so it cannot reach a real database either.
    """

    def __init__(self, setup=None, *, sql="", user="postgres", database="postgres", port=5432):
        self.setup, self.sql, self.user, self.database, self.port = setup, sql, user, database, port
        self.template, self.is_ready, self.doubts = None, False, {}

    def prepare(self, name):
        from quorker_sim import Programs, Simulation, Workload

        if self.template is not None:
            return
        self.template, ended = initialised(self.user, self.database), []
        atexit.register(shutil.rmtree, self.template, ignore_errors=True)
        main = program_of("setup", self.setup or int)

        def set_up():
            time.sleep(0.01)
            try:
                main()
            finally:
                ended.append(True)

        class Wait(Workload):
            requests = 0

            def request(self, client, draw): ...

            def setup(self, client):
                while not ended:
                    yield self.cluster.sleep(100)

        if violation := Simulation(Programs({name: self, "setup": set_up}), Wait, faults=[]).run(0).violation:
            self.template = None
            raise InvalidInput(f"the setup of {name} fails: {violation}") from violation
        self.is_ready = True

    def open(self, name, undo):
        self.prepare(name)
        server = Server(self.template, in_place=not self.is_ready)
        undo.callback(server.close)
        bridge = Bridge(self, server)
        undo.callback(bridge.monitor.socket.close)
        return bridge


def message(kind, body=b""):
    return kind + struct.pack("!I", len(body) + 4) + body


def take(buffer, head=1):
    """Remove and return the first message, if it is complete. A startup message has no head."""
    end = head + int.from_bytes(buffer[head : head + 4])
    if len(buffer) < max(end, head + 4):
        return None
    kind, body = bytes(buffer[:head]), bytes(buffer[head + 4 : end])
    del buffer[:end]
    return kind, body


def stuck(text):
    return Violation("programs stay in the simulation", f"PostgreSQL {text}")


class Backend:
    """Holds a real connection, and knows which answers it still owes."""

    def __init__(self, server, startup):
        self.server, self.socket = server, socket.socket(socket.AF_UNIX)
        self.socket.connect(server.address)
        self.socket.setblocking(False)
        self.unsent, self.unread, self.owed = bytearray(message(b"", startup)), bytearray(), deque([b"Q"])
        self.pid, self.status, self.replies = 0, b"I", []
        self.is_skipping = self.is_copying = self.has_ended = False
        self.is_synced = True
        self.settle()

    def put(self, kind, body=b""):
        self.unsent += message(kind, body)
        self.is_skipping &= kind != b"S"
        self.is_copying &= kind not in b"cf"
        if kind in ENDED_BY and not (self.is_skipping or self.is_copying):
            self.owed.append(kind)
            self.is_synced = False

    def settle(self, *, to_end=False):
        """Wait in real time. Return True if all is answered, and False at a lock."""
        poll, log, waits = select.poll(), self.server.log, False
        poll.register(log, select.POLLIN)
        while not self.has_ended and (to_end or self.unsent or (self.owed and not self.is_copying)):
            if waits:
                return False
            with suppress(BlockingIOError, BrokenPipeError):
                del self.unsent[: self.unsent and self.socket.send(self.unsent) or 0]
            if not (to_end or self.unsent or (self.owed and not self.is_copying)):
                break
            poll.register(self.socket, select.POLLIN | select.POLLOUT * bool(self.unsent))
            if not (ready := dict(poll.poll(PATIENCE_SECONDS * 1000))):
                raise stuck(f"neither answers nor waits for a lock within {PATIENCE_SECONDS} s of real time")
            waits = log in ready and b"process %d still waiting" % self.pid in os.read(log, 65_536)
            self._read()
        return True

    def _read(self):
        with suppress(BlockingIOError):
            with suppress(ConnectionResetError):
                while data := self.socket.recv(65_536):
                    self.unread += data
            self.has_ended = True
        while reply := take(self.unread):
            kind, body = reply
            self.replies.append(reply)
            if kind == b"K":
                self.pid = int.from_bytes(body[:4])
            elif kind == b"Z":
                self.status, self.is_synced = body, True
            elif kind == b"G":
                self.is_copying, self.owed = True, deque([self.owed[0]])
            elif kind == b"E":  # The server skips to the next Sync.
                while self.owed and self.owed[0] not in b"QSF":
                    self.owed.popleft()
                self.is_skipping = not self.owed
            if self.owed and kind in ENDED_BY[self.owed[0]]:
                self.owed.popleft()

    def ask(self, *queries):
        """Return the one column of the rows of these queries. The client sees nothing of them, and
        keeps its unnamed statement. Without a query, this collects notifications."""
        for sql in queries:
            self.put(b"P", b"quorker\0%s\0\0\0" % sql)
            self.put(b"B", b"quorker\0quorker\0" + bytes(6))
            self.put(b"E", b"quorker\0" + bytes(4))
            self.put(b"C", b"Pquorker\0")
            self.put(b"C", b"Squorker\0")
        return self.exchange(b"S")

    def exchange(self, kind, body=b""):
        count = len(self.replies)
        self.put(kind, body)
        self.settle()
        replies = self.replies[count:]
        self.replies[count:] = [each for each in replies if each[0] == b"A"]
        for error in (body for kind, body in replies if kind == b"E"):
            raise stuck(f"reports {error!r}")
        return [body[6:] for kind, body in replies if kind == b"D"]


class Session(Peer):
    def __init__(self, connection, number):
        super().__init__(connection, number)
        self.number, self.backend, self.requests, self.texts = number, None, deque(), {}
        self.starts_at = self.error = None
        self.deadline, self.timeouts = (math.inf, 0), [0, 0, 0]
        self.began_at = self.transaction_us = self.statement_us = 0
        self.is_parked = self.listens = self.sets_timeouts = self.has_set_timeouts = self.has_written = False


class Bridge(Engine):
    accept = Session

    def __init__(self, service, server):
        super().__init__(service.port)
        self.service, self.server, self.numbers = service, server, {}
        startup = b"\0\3\0\0user\0%s\0database\0%%s\0\0" % service.user.encode()
        self.monitor = Backend(server, startup % b"template1")
        if service.sql and not service.is_ready:
            sql, doubts = rewritten(service.sql.encode())
            self._doubt(doubts)
            backend = Backend(server, startup % service.database.encode())
            self._write_clock(backend, *[1_700_000_000_000_000] * 3, 0)
            backend.exchange(b"Q", sql + b"\0")
            backend.socket.close()

    def _doubt(self, words):
        for word in words:
            if OUTSIDE.fullmatch(word):
                raise stuck(f"would reach a real server through {word.decode()}")
            self.service.doubts[word.decode()] = f"SQL uses {word.decode()}, which is not simulated"

    def _write_clock(self, backend, *readings):
        Path(f"{self.server.folder}/clock.{backend.pid}").write_bytes(b"%20d%20d%20d%20d" % readings)

    def _wall_us(self):
        return self.process.time_ns() // 1000 + self.process.site.now_ns() // 1000 % 1000

    # ------------------------------------------------------------------ one instant

    def step(self):
        with running_on(REAL), TURNS.given_to(None):
            while any(self._advance(each) for each in self.sessions if not each.is_closing):
                self._after_change()
        self.process.errors.evidence.suspicions.update(self.service.doubts)
        living = [each for each in self.sessions if not each.is_closing]
        return min((min(each.deadline[0], each.starts_at or math.inf) for each in living), default=math.inf)

    def _advance(self, session):
        """Do the next thing that is due in this session, and return whether there was one."""
        now, draw, backend = self.process.site.seconds(), self.process.pauses, session.backend
        if backend is None:
            return self._greet(session)
        while request := take(session.inbox):
            session.requests.append(request)
        if session.deadline[0] <= now + 1e-9:
            session.error = TIMED_OUT[session.deadline[1]]
            os.kill(backend.pid, signal.SIGINT if session.is_parked else signal.SIGTERM)
            self._run(session, to_end=not session.is_parked)
        elif session.is_parked:  # Like a real backend, it does not notice that its client has gone.
            return False
        elif any(kind in b"cf" or not backend.is_copying for kind, _ in session.requests):
            if session.starts_at is None:  # A statement may take time, as a thread may pause.
                takes_time = draw.random() < 1 / 4 and "delays" not in WITHOUT
                session.starts_at = now + takes_time * 1e-4 * 200 ** draw.random()
            if session.starts_at > now + 1e-9:
                return False
            self._forward(session)
        elif session.is_gone:
            self.tell(session, "loses its client" + ", and rolls back" * (backend.status != b"I"))
            backend.socket.shutdown(socket.SHUT_WR)
            self._run(session, to_end=True)
        else:
            return False
        return True

    def _greet(self, session):
        if not (first := take(session.inbox, head=0)):
            session.is_closing = session.is_gone
            return False
        code, number = int.from_bytes(first[1][:4]), int.from_bytes(first[1][4:8])
        if code in ENCRYPTION:
            session.outbox += b"N"
        elif code == CANCEL:
            session.is_closing = True
            for each in (each for each in self.sessions if each.number == number and each.is_parked):
                os.kill(each.backend.pid, signal.SIGINT)
                self._run(each)
        else:
            backend = session.backend = Backend(self.server, SETTING.sub(rb"quorker.\1", first[1]))
            self.numbers[backend.pid] = session.number
            if not backend.has_ended:
                self._read_timeouts(session, b"SET seed = %.15f" % self.process.draw.random())
            self._run(session)
        return True

    def _read_timeouts(self, session, *first):
        values = session.backend.ask(*first, *(b"SHOW quorker." + name for name in TIMEOUTS))
        session.timeouts, session.sets_timeouts = [*map(seconds_of, values)], False

    def _forward(self, session):
        """Pass on the messages up to the next Query or Sync."""
        backend, kind, session.starts_at = session.backend, b"?", None
        session.began_at, session.statement_us = self.process.site.seconds(), self._wall_us()
        if backend.status == b"I" and backend.is_synced:
            session.transaction_us = session.statement_us
        while session.requests and (kind not in b"QSX" or backend.is_copying):
            kind, body = session.requests.popleft()
            if kind in b"QP":
                name, sql, rest = (b"\0" * (kind == b"Q") + body).split(b"\0", 2)
                sql, doubts = rewritten(sql)
                self._doubt(doubts)
                body, session.texts[name] = b"\0".join([name, sql, rest][kind == b"Q" :]), sql
            if kind in b"QB":
                sql = session.texts.get(body.split(b"\0")[1], b"")
                self._doubt(each + b" as a parameter" for each in REAL_IN_BIND.findall(body))
                self.tell(session, " ".join(sql.decode(errors="replace").replace('"', "").split()))
                session.sets_timeouts |= b"quorker." in sql
                session.has_set_timeouts |= session.sets_timeouts
            backend.put(kind, body)
        if kind not in b"QSXH":
            backend.put(b"H")
        self._run(session, to_end=kind == b"X")

    def _run(self, session, *, to_end=False):
        """Let one backend run until it has answered or waits for a lock."""
        backend, now = session.backend, self.process.site.seconds()
        self._write_clock(backend, session.transaction_us, session.statement_us, self._wall_us(), session.number)
        if session.is_parked:
            os.kill(backend.pid, signal.SIGCONT)
        session.is_parked = False
        while not session.is_parked and not backend.settle(to_end=to_end):
            session.is_parked = self._park(session)
        if session.is_parked:
            starts = {0: session.began_at, 1: now}
        else:
            starts = {2: now} if backend.status != b"I" else {}
            if session.has_set_timeouts and backend.is_synced and backend.status != b"E" and not backend.has_ended:
                self._read_timeouts(session)
        limits = ((at + session.timeouts[kind], kind) for kind, at in starts.items() if session.timeouts[kind])
        session.deadline = min(limits, default=(math.inf, 0))
        self._reply(session)

    def _park(self, session):
        pid = session.backend.pid
        state = b"SELECT wait_event_type FROM pg_stat_get_activity(%d)" % pid
        while holders := self.monitor.ask(b"SELECT unnest(pg_blocking_pids(%d))" % pid):
            if self.monitor.ask(state) == [b"Lock"]:  # It sleeps, so it holds no internal latch.
                if session.sets_timeouts:
                    raise stuck("gets a timeout and a statement that waits in one message: send them apart")
                if "parking" not in WITHOUT:
                    os.kill(pid, signal.SIGSTOP)
                numbers = sorted({self.numbers.get(int(each), 0) for each in holders})
                self.tell(session, f"waits for a lock of #{', #'.join(map(str, numbers))}")
                self.process.site.note("PostgreSQL waits for a lock")
                return True
        return False

    def _after_change(self):
        """Continue the waiters that have got their lock, and collect notifications."""
        while parked := {each.backend.pid: each for each in self.sessions if each.is_parked}:
            sql = f"SELECT p FROM unnest(ARRAY{[*parked]}) p WHERE pg_blocking_pids(p) = '{{}}'"
            if not (freed := self.monitor.ask(sql.encode())):
                break
            self._run(parked[int(self.process.pauses.choice(freed))])
        for each in self.sessions:
            if each.listens and not each.is_closing and each.backend.is_synced and each.backend.status == b"I":
                each.backend.ask()
                self._reply(each)

    def _reply(self, session):
        """Pass on the answers, without real process ids."""
        backend = session.backend
        for kind, body in backend.replies:
            if kind == b"K":
                body = struct.pack("!II", session.number, 0)
            elif kind == b"A":
                self._doubt([b"LISTEN in a function"] * (not session.listens))
                body = struct.pack("!I", self.numbers[int.from_bytes(body[:4])]) + body[4:]
            elif kind == b"C":
                session.listens |= body == b"LISTEN\0"
                session.has_written |= body.startswith((b"INSERT", b"UPDATE", b"DELETE", b"MERGE"))
            elif kind == b"E":
                body = self._error(session, {each[:1]: each[1:] for each in body.split(b"\0") if each})
            session.outbox += message(kind, body)
        backend.replies.clear()
        if backend.has_ended:
            backend.socket.close()
            session.is_closing = True
        elif session.has_written and backend.is_synced and backend.status == b"I":
            session.has_written = False
            if not self.process.site.is_calm:  # Faults that wait for a commit strike before its reply.
                if "commit reply" in self.process.before_call:
                    self.tell(session, "has committed, but all connections break before the reply")
                self.process._before_file_call("commit reply", "")
                self.process._before_file_call("fdatasync", "")

    def _error(self, session, fields):
        if session.error:
            (fields[b"C"], fields[b"M"]), session.error = session.error, None
        if fields[b"C"] == b"40P01":
            fields[b"D"] = re.sub(rb"(?<=rocess )\d+", lambda pid: b"%d" % self.numbers[int(pid[0])], fields[b"D"])
        self.tell(session, f"gets error {fields[b'C'].decode()}: {fields[b'M'].decode(errors='replace')}")
        self.process.site.note(f"PostgreSQL reports {fields[b'C'].decode()}")
        return b"".join(name + value + b"\0" for name, value in fields.items() if name not in b"FL") + b"\0"

    def crash(self):
        """End all sessions. What was committed stays. Waiters go first, so that none gets its lock."""
        sessions, self.sessions = [each for each in self.sessions if each.backend and not each.is_closing], []
        with running_on(REAL):
            for each in sorted(sessions, key=lambda each: not each.is_parked):
                with suppress(ProcessLookupError):
                    os.kill(each.backend.pid, signal.SIGTERM)
                    os.kill(each.backend.pid, signal.SIGCONT)
                each.backend.unsent.clear()
                each.backend.settle(to_end=True)
                each.backend.socket.close()
                each.is_closing = True
