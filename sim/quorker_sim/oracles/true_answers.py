"""Checks that what members tell clients is true, in real time that no process can see.

* A command takes effect after every command that was answered before it was sent [C1].
* A linearizable read contains every earlier answer. Local reads never go back within a session
  [C4]. The reference model judges the values.
* A local answer is no older than its stated age [C4].
* A session that a member or client calls ended was ended by a log entry.
"""

from bisect import bisect_right
from dataclasses import dataclass
from typing import Final

from quorker_core.timing import UNKNOWN
from quorker_sim.world.units import MS
from quorker_sim.world.violation import Violation, call_of


@dataclass(frozen=True, slots=True)
class SimQuery:
    """Describes a client's query. `name` is its kind, and `about` is the job id or counter key that
    it asks about. A member answers once it has applied the log up to `min_index`."""

    number: int
    name: str
    about: str
    linearizable: bool
    min_index: int

    @property
    def arguments(self) -> dict[str, str]:
        return {"key" if self.name == "counter" else "job_id": self.about}


class RealTime:
    """Checks that replies and reads respect real time. `newest` is the highest log index that any
    client knows."""

    def __init__(self) -> None:
        self.newest = 0
        self._indexes: dict[tuple[int, int], int] = {}  # (session, sequence) -> index
        self.reads = self.linearizable_reads = 0

    def on_effect(self, session: int, seq: int, index: int) -> bool:
        """Record the log index at which a command took effect. Return False if the command is a
        repeat."""
        is_new = not session or (session, seq) not in self._indexes
        self._indexes.setdefault((session, seq), index)
        return is_new

    def on_answered(self, session: int, seq: int, floor: int) -> int:
        """Return the log index of an answered command. Raise a violation unless the index is above
        `floor`, the value that `newest` had when the command was sent."""
        index = self._indexes.get((session, seq))
        if index is None:
            raise Violation(
                "answers have a place [C1]",
                f"{call_of(session, seq)} is answered with a success, but no member has applied it",
                call=call_of(session, seq),
            )
        if index <= floor:
            raise Violation(
                "real time [C1]",
                f"{call_of(session, seq)} takes effect in entry {index}, "
                f"but a client had seen entry {floor} before the call began",
                call=call_of(session, seq),
                entry=(index, floor),
            )
        self.newest = max(self.newest, index)
        return index

    def on_read(self, index: int, floor: int, *, linearizable: bool) -> None:
        """Checks a read that reflects the log up to `index`: it must not be older than `floor`."""
        self.reads += 1
        if index < floor:
            what = "linearizable read [C4]" if linearizable else "reads never go back [C4]"
            raise Violation(
                what,
                f"a read returns the old state as of entry {index}, "
                f"but {'a' if linearizable else 'its'} client had seen entry {floor} before the read began",
                entry=floor,
            )
        if linearizable:
            self.linearizable_reads += 1
            self.newest = max(self.newest, index)


PPM: Final = 1_000_000


class Ages:
    """Checks the age that a member states when it answers a read from its local state.

    An answer with the age `age_ms` must contain everything that any member had applied that long
    ago, measured by the slowest clock of the run (`slow_ppm`). A recent message from a leader does
    not prove that an answer is fresh: the leader may be deposed, the message late, or the member
    behind.
    """

    def __init__(self, slow_ppm: int) -> None:
        self._rate = PPM - slow_ppm
        self._when_ns: list[int] = []  # when the applied log grew, in true time
        self._newest: list[int] = []  # the applied index at each of those times
        self.told = 0

    def on_applied(self, index: int, now_ns: int) -> None:
        """Record when an index was first applied by any member."""
        if not self._newest or index > self._newest[-1]:
            self._when_ns.append(now_ns)
            self._newest.append(index)

    def on_answer(self, node_id: int, index: int, age_ms: int, now_ns: int) -> None:
        """Check an answer that reflects the log up to `index` and claims to be at most `age_ms`
        old."""
        if age_ms == UNKNOWN:
            return
        self.told += 1
        if age_ms < 0:
            raise Violation(
                "as new as it says [C4]",
                f"n{node_id} answers a read, and gives its data the negative age of {age_ms} ms",
                read=f"n{node_id}",
            )
        since_ns = now_ns - (age_ms + 1) * MS * PPM // self._rate - 1
        position = bisect_right(self._when_ns, since_ns)
        if position and self._newest[position - 1] > index:
            late_ms = (now_ns - self._when_ns[position - 1]) // MS
            raise Violation(
                "as new as it says [C4]",
                f"n{node_id} answers a read with data that it calls at most {age_ms} ms old, "
                f"but the data lacks entry {self._newest[position - 1]}, which was applied {late_ms} ms ago",
                read=f"n{node_id}",
                entry=self._newest[position - 1],
            )


class ReportedEnds:
    """Checks that a session is reported as ended only after the log has ended it.

    A client that wrongly believes that its session has ended opens another session, which takes
    over everything from the one that is still open.
    """

    def __init__(self) -> None:
        self._ended: dict[int, int] = {}
        self.told = 0

    def on_ended(self, session: int, index: int) -> None:
        """Record that the entry at `index` ended the session."""
        self._ended.setdefault(session, index)

    def on_reported(self, who: str, session: int, reason: str) -> None:
        """Check that the log has ended a session that `who` reports as ended."""
        self.told += 1
        if session not in self._ended:
            raise Violation(
                "told ends are true",
                f"{who} reports that session {session} has ended ({reason}), but it is still open in the store",
                session=session,
            )
