"""Defines the configuration of one member, checked before anything is opened."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Final

from quorker_core.errors import ConfigurationError
from quorker_core.history.database import Database
from quorker_core.jobs.levels import NEWEST, OLDEST_SERVED
from quorker_core.member.membership_changes import MEMBER_ID_MAX
from quorker_core.member.state_machine import CLUSTER_MARK, StateMachine
from quorker_core.member.upgrade import RAISE_AFTER_MS
from quorker_core.timing import (
    CALL_SECONDS,
    HEARTBEATS_PER_ELECTION,
    TIMINGS,
    Profile,
    Timing,
    election_range_ms,
)
from quorker_core.wire.handshake import LocalSecret, Secret
from quorker_transport.network.credential_files import open_secrets
from quorker_transport.network.endpoint import Endpoint, parse_address
from quorker_transport.network.tls import TlsPaths

ANY_PORT: Final = "127.0.0.1:0"
LOW_BYTES: Final = 128 << 20
RECORD_BYTES_MIN: Final = 1 << 20
SNAPSHOT_MIB: Final = (4, 256)
ENTRIES_PER_MIB: Final = 1_250
SNAPSHOT_BYTES: Final = 16 << 20
SNAPSHOT_ENTRIES: Final = 20_000


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The configuration of one member of a cluster.

    `members`: the "host:port" of each node id, to begin a new cluster. If it is empty, this node is
    the only member. An existing cluster uses it only to find members whose addresses the log lacks.
    `listen`: "host:port"; port 0 picks a free one.
    `port_needs_peers`: open `listen` only if the node knows other members. Otherwise only the unix
    socket serves it, which other users of the machine cannot reach.
    `join`: "host:port" of any members. The node starts empty and waits until an operator adds it.
    `moved`: the new "host:port" of node ids, which override stored addresses until their update.
    `secret`: the shared secret, or the path of a file that is read again when it changes.
    `local_secret`: set by `open_node` for a member without a secret or TLS.
    `election_timeout`: in seconds; overrides the timing profile.
    `lease`: the time to live of this process's session, in seconds; overrides the timing profile.
    `snapshot_mib`: the MiB of log between two snapshots; overrides `snapshot_after_bytes` and
    `snapshot_after_entries`.
    `record`: write the core's inputs to this file, up to `record_bytes_max`, for a replay.
    `rejoin`: the directory was wiped or restored: do not vote until the others have brought this
    node up to date.
    `rejoin_if_empty`: with an empty directory, ask the others whether to rejoin. The default is to
    ask if `members` names others, or if other machines can reach `listen`.
    `shared`: processes with equal settings may use and take over this member (`shared_member`).
    `reserve_bytes`: disk space kept for cleaning up a full disk, 0 for none.
    `low_bytes`: with less free disk space, a leader takes no new work.
    `raise_after_ms`: how long all members must support a new level before the leader raises it.
    `supports`: the highest level that this member applies; lower ones are for tests of upgrades.
    `serves_from`: as a leader, raise a lower level at once to this one, or to `supports` if that is
    lower. Other values are for tests of upgrades.
    `history_database`: replaces the SQLite file of the history, for simulations.
    `machine`: a state machine to replicate instead of jobs; `quorker.machines` sets it.
    `observe`: returns an async context manager that stays open while this process has the
    directory. It yields a callback, which gets the `Node` before it runs.
    """

    data_dir: Path
    node_id: int = 1
    listen: str = ANY_PORT
    port_needs_peers: bool = False
    members: Mapping[int, str] = field(default_factory=dict[int, str])
    cluster: str = "default"
    name: str = ""
    secret: Secret | Path | None = None
    local_secret: LocalSecret | None = None
    tls: TlsPaths | None = None
    insecure_no_auth: bool = False
    profile: Profile = "default"
    election_timeout: float | None = None
    lease: float | None = None
    snapshot_mib: int | None = None
    join: Sequence[str] = ()
    moved: Mapping[int, str] = field(default_factory=dict[int, str])
    rejoin: bool = False
    rejoin_if_empty: bool | None = None
    unix_socket: bool = True
    shared: bool = False
    default_timeout: float = CALL_SECONDS
    segment_bytes: int = 16 << 20
    snapshot_after_bytes: int = SNAPSHOT_BYTES
    snapshot_after_entries: int = SNAPSHOT_ENTRIES
    keep_entries: int = 2_000
    reserve_bytes: int = 32 << 20
    low_bytes: int = LOW_BYTES
    raise_after_ms: int = RAISE_AFTER_MS
    supports: int = NEWEST
    serves_from: int = OLDEST_SERVED
    record: Path | None = None
    record_bytes_max: int = 256 << 20
    history_database: Database | None = None
    machine: type[StateMachine] | None = None
    observe: Callable[[], AbstractAsyncContextManager[Callable[[Any], object]]] | None = None

    @property
    def asks_if_empty(self) -> bool:
        """Return whether this member asks the others before it uses an empty directory.
        A member that other machines can reach may be the first of a cluster that has grown."""
        if self.rejoin_if_empty is not None:
            return self.rejoin_if_empty
        listen = parse_address(self.listen, listening=True)
        is_on_network = isinstance(listen, Endpoint) and not listen.is_loopback
        return len(self.members) > 1 or (is_on_network and not self.join)

    @property
    def others_help(self) -> bool:
        """Return whether the other members are a majority without this one, so that they can bring
        it up to date."""
        return len(self.members) - 1 > len(self.members) // 2

    @property
    def timing(self) -> Timing:
        timing = TIMINGS[self.profile]
        if self.lease is not None:
            timing = replace(timing, session_ttl_ms=round(1000 * self.lease))
        if self.election_timeout is None:
            return timing
        election_ms = round(1000 * self.election_timeout)
        return replace(timing, election_ms=election_ms, heartbeat_ms=election_ms // HEARTBEATS_PER_ELECTION)

    @property
    def snapshot_limits(self) -> tuple[int, int]:
        """Return the bytes and entries of the log after which a snapshot is due."""
        if self.snapshot_mib is None:
            return self.snapshot_after_bytes, self.snapshot_after_entries
        return self.snapshot_mib << 20, self.snapshot_mib * ENTRIES_PER_MIB

    @property
    def snapshots_follow_size(self) -> bool:
        """Return whether snapshots are taken less often as they grow. That is so unless the
        snapshot limits were configured."""
        return self.snapshot_mib is None and self.snapshot_limits == (SNAPSHOT_BYTES, SNAPSHOT_ENTRIES)

    @property
    def shared_settings(self) -> dict[str, str]:
        """Return the settings that should be equal on all members, as text."""
        if self.tls:
            guard = "TLS"
        elif self.secret:
            guard = "a secret"
        elif self.local_secret and self.local_secret.is_required:
            guard = "only its user"
        else:
            guard = "none"
        return {"election timeout": f"{self.timing.election_ms} ms", "authentication": guard}

    def validate(self) -> None:
        """Raise `ConfigurationError` for the first invalid value, with its limit and advice."""
        if not 1 <= self.node_id <= MEMBER_ID_MAX:
            raise ConfigurationError(
                f"node id {self.node_id} is outside 1..{MEMBER_ID_MAX}: give each member its own"
            )
        if self.profile not in TIMINGS:
            raise ConfigurationError(f"profile {self.profile!r} is unknown: use one of {', '.join(TIMINGS)}")
        self._validate_timing()
        if self.members and self.node_id not in self.members:
            raise ConfigurationError(
                f"node id {self.node_id} is not among the members {sorted(self.members)}: add its address there"
            )
        if self.members and self.join:
            raise ConfigurationError(
                f"members {sorted(self.members)} and join {', '.join(self.join)} are both given: use members to "
                "begin a new cluster, join for an existing one"
            )
        for given in (self.members, self.moved):
            if len(set(given.values())) != len(given):
                raise ConfigurationError(f"two members share one address: {dict(sorted(given.items()))}")
        if self.rejoin and not self.join and not self.others_help:
            raise ConfigurationError(
                f"rejoin with {len(self.members) or 1} members: it needs at least 3, so that the others are a "
                "majority; restore a backup instead, which you can take from a surviving member with --stale"
            )
        if not self.cluster or len(self.cluster) > 64:
            raise ConfigurationError(f"cluster name {self.cluster!r} must have 1 to 64 characters")
        if self.record_bytes_max < RECORD_BYTES_MIN:
            raise ConfigurationError(
                f"a recording of {self.record_bytes_max} bytes is too small: allow at least {RECORD_BYTES_MIN}"
            )
        self._validate_machine()
        open_secrets(self.secret)  # raises if the secret is invalid

    def _validate_machine(self) -> None:
        if self.machine is None and CLUSTER_MARK in self.cluster:
            raise ConfigurationError(
                f"cluster {self.cluster!r} runs a state machine, whose data a job store would destroy: "
                "start its members with quorker.machines.open_member"
            )
        if self.machine is not None and self.record:
            raise ConfigurationError("only a job store can be recorded: leave out `record`")

    def _validate_timing(self) -> None:
        shortest, longest = (ms / 1000 for ms in election_range_ms(self.profile))
        given = self.election_timeout
        if given is not None and not shortest <= given <= longest:  # this form also refuses NaN
            why = "a short pause would replace the leader"
            if given > longest:
                why = "workers would stop their jobs before a dead leader is replaced"
            raise ConfigurationError(
                f"an election timeout of {given:g} s is unstable with profile {self.profile}, because {why}: "
                f"give {shortest:g} to {longest:g} s"
            )
        low, high = SNAPSHOT_MIB
        if self.snapshot_mib is not None and not low <= self.snapshot_mib <= high:
            raise ConfigurationError(
                f"{self.snapshot_mib} MiB of log between snapshots would keep the member busy with "
                f"{'snapshots' if self.snapshot_mib < low else 'its log at each start'}: give {low} to {high}"
            )
