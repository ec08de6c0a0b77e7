"""Describes how the store differs from the reference model, once a check has failed."""

from collections.abc import Sequence
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.commands.bounds import BadCommand
from quorker_core.packing import Decoded
from quorker_sim.cluster.stories.words import format_record, format_result
from quorker_sim.oracles.model.state import ModelState
from quorker_sim.world.phrases import counted, format_duration, listed
from quorker_sim.world.units import MS
from quorker_sim.world.violation import About, call_of

MAINTAINED: Final = (
    "expired jobs removed", "stale queue entries removed", "fetched or timed-out jobs taken back",
    "locks expired", "collections expired", "unused queues removed",
)  # fmt: skip
"""Names the counts in the reply to `Maintain`."""
# These are places in `MAINTAINED`.
LEASES: Final = 2
LOCKS: Final = 3
OBSTACLES: Final = {
    "not too late": "its latest start has passed",
    "one holder": "a worker already holds it",
    "not before it is due [T6]": "it is not due yet",
    "callbacks come last": "its batch has not released this callback",
    "completed once": "it has already succeeded",
    "in the order of its key [F3]": "an earlier job of its key has not ended",
    "rules hold at once [F5]": "a changed rule forbids its start",
    "within its limit": "its concurrency limit is reached",
    "within its rate": "its rate limit is reached",
}
"""Says why a job must not start, for each result of `what_forbids`."""


def wrong_reply(
    state: ModelState, session: int, seq: int, wire: Decoded, *, replies: tuple[Decoded, Decoded]
) -> tuple[str, str, str, About]:
    """Return words for a call, its actual reply and its expected reply, and their subjects."""
    try:
        command: c.Command | None = c.decode(wire)
    except BadCommand:
        command = None
    job, lock, token = (getattr(command, name, "") for name in ("job_id", "resource", "token"))
    call = call_of(session, seq) if session else f"the `{type(command).__name__}` command"
    call = "a malformed command" if command is None else call
    named = ("for job", job), ("for the lock on", lock), ("with token", token)
    call += "".join(f" {words} {value}" for words, value in named if value)
    about = About(
        job=job or [*state.touched],
        lock=lock,
        token=int(token or 0),
        key=getattr(command, "key", "") or getattr(command, "recurring_id", ""),
        call=call_of(session, seq) if seq else "",
    )
    found, right = (reply_meaning(command, reply) for reply in replies)
    match command:
        case c.FetchNext():
            about["job"] = [reply[1][0] for reply in replies if not reply[0] and reply[1]]
        case c.CompleteJobs():
            about["token"] = [command.base + each for each in command.tokens]
        case c.ExpireSessions(ids) | c.SuspendSessions(ids):
            about["session"] = ids
            call += f" for {listed([_with_lease(state, each) for each in ids])}"
        case c.Maintain() if not any(reply[0] for reply in replies):
            pairs = zip(MAINTAINED, replies[0][1], replies[1][1], strict=False)
            places = [at for at, (_, one, other) in enumerate(pairs) if one != other]
            found, right = (listed([f"{each[1][at]} {MAINTAINED[at]}" for at in places]) for each in replies)
            about["token"] = [*state.fetched] if LEASES in places else ()
            about["lock"] = [*state.locks] if LOCKS in places else ()
        case _:
            about["session"] = 0 if job or lock or token else session
    if found == right:
        found, right = map(format_result, replies)
    return call, found, right, about


def _with_lease(state: ModelState, session_id: int) -> str:
    session = state.sessions.get(session_id)
    lease = f"expires {deadline_words(session.expires, state.lt)}" if session else "is over"
    return f"session {session_id} (which {lease})"


def with_rivals(state: ModelState, job_id: str) -> list[str]:
    """Return a job, and the running jobs that share its limit."""
    key = state.own_options_of(job_id).key
    running = [*filter(state.holder, state.jobs), *(each.job_id for each in state.fetched.values())]
    return [job_id, *(each for each in running if key and state.own_options_of(each).key == key)]


def reply_meaning(command: object, reply: Decoded) -> str:
    """Say what a reply to this command tells its caller."""
    value = reply[1]
    match None if reply[0] else command:
        case c.FetchNext():
            return f"job {value[0]}" if value else "no job"
        case c.RequeueFetched() if isinstance(value, str):
            return "the news that the job has ended, and was not requeued"
        case c.RenewFetched() | c.AckFetched() | c.RequeueFetched():
            return "a success" if value else "a refusal (the fetch has ended)"
        case c.OpenSession():
            return f"session {value}"
        case c.TryLock():
            return "a grant of the lock" if value else "a refusal (the lock is taken)"
        case c.AcquireLock() if value:
            return "a grant of the lock" if value[0] == "granted" else "a position among the waiters"
        case c.Unlock() | c.ReleaseLock():
            return "a release of the lock" if value else "a refusal (the caller does not hold the lock)"
        case c.KeepAlive() if reply[1] is not None:
            return f"the news that the session is {'in use' if value else 'idle'}"
        case c.CompleteJobs(base=base):
            return f"a refusal of {tokens_words([base + each for each in value])}" if value else "a success"
        case c.ExpireSessions() | c.ReplaceSessions():
            return f"{counted(value, 'session')} ended"
        case c.SuspendSessions():
            return f"{counted(value, 'session')} suspended"
        case c.ReleaseDue():
            return f"{counted(value, 'due job')} released"
        case c.ExpireRecords():
            return f"{counted(value, 'expired record')} removed"
        case _:
            return format_result(reply)


def sessions_words(sessions: Sequence[int]) -> str:
    return listed([f"session {each}" for each in sessions] or ["no session"])


def tokens_words(tokens: Sequence[int]) -> str:
    return listed([f"token {each}" for each in tokens if each] or ["no token"])


def pairs_words(template: str, pairs: Sequence[tuple[int, str]], otherwise: str) -> str:
    return listed([template.format(*pair) for pair in pairs] or [otherwise])


def deadline_words(at_ms: int, now_ms: int) -> str:
    """Describe a log time or a wall time by its distance from the present. 0 means never."""
    if not at_ms:
        return "never"
    distance = format_duration(abs(at_ms - now_ms) * MS)
    return f"in {distance}" if at_ms >= now_ms else f"{distance} ago"


def lock_words(lock: tuple[int, int, str, int, list[int]], lt: int) -> str:
    """Describe a lock by its session, token, owner, expiry and waiters."""
    session, token, owner, expires, tickets = lock
    holder = f"the owner {owner}" if owner else f"session {session}"
    end = f", expiring {deadline_words(expires, lt)}" if expires else ""
    waiters = f", with waiters that have {tokens_words(tickets)}" if tickets else ""
    return f"held by {holder} with token {token}{end}{waiters}"


def session_words(tasks: Sequence[str], slots: int, tokens: Sequence[int]) -> str:
    only = f" for the tasks {format_record(tasks)}" if tasks else ""
    return f"{counted(slots, 'slot')}{only} and {f'leases with {tokens_words(tokens)}' if tokens else 'no lease'}"
