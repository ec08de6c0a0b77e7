"""Puts the commands and reads of the storage API into words. What a user has chosen, such as a key
or the name of a state, stays a plain string, so nothing in it is taken for an id."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from quorker_core.jobs.commands import catalogue as c
from quorker_core.jobs.storage_api.notes import RANDOM_ID
from quorker_core.packing import Decoded
from quorker_sim.stories.words import format_value
from quorker_sim.world.phrases import counted
from quorker_sim.world.text import Tag, Text, fill, hidden, joined

ID_CHARS: Final = 6  # of a random id
OPERATIONS_MAX: Final = 12
OPERATIONS: Final[Mapping[type, str]] = {
    c.CreateJob: "creates {job_id} of {task}",
    c.SetJobParameter: "gives {job_id} the parameter {name} = {value}",
    c.SetJobState: "sets {job_id} to {state}",
    c.AddJobState: "adds {state} to the timeline of {job_id}",
    c.ExpireJob: "lets {job_id} expire",
    c.PersistJob: "persists {job_id}",
    c.AddToQueue: "adds {job_id} to the queue {queue}",
    c.AckFetched: "acknowledges {token}",
    c.RequeueFetched: "requeues {token}",
    c.RenewFetched: "renews its lease of {token}",
    c.IncrementCounter: "adds {delta} to the counter {key}",
    c.AddToSet: "adds {value} to the set {key} with the score {score}",
    c.AddRangeToSet: "adds {values} to the set {key}",
    c.RemoveFromSet: "removes {value} from the set {key}",
    c.RemoveSet: "removes the set {key}",
    c.ExpireSet: "lets the set {key} expire",
    c.PersistSet: "persists the set {key}",
    c.InsertToList: "inserts {value} into the list {key}",
    c.RemoveFromList: "removes {value} from the list {key}",
    c.TrimList: "trims the list {key} to the items {keep_from} to {keep_to}",
    c.ExpireList: "lets the list {key} expire",
    c.PersistList: "persists the list {key}",
    c.SetRangeInHash: "sets {fields} in the hash {key}",
    c.RemoveHash: "removes the hash {key}",
    c.ExpireHash: "lets the hash {key} expire",
    c.PersistHash: "persists the hash {key}",
    c.AnnounceServer: "announces the server {server_id}",
    c.RemoveServer: "removes the server {server_id}",
    c.Heartbeat: "sends a heartbeat of the server {server_id}",
    c.RemoveTimedOutServers: "removes the servers without a heartbeat for {timeout_ms} ms",
    c.FetchNext: "fetches from {queues}",
    c.TryLock: "takes the lock {resource} as {owner}",
    c.Unlock: "releases the lock {resource} as {owner}",
    c.AcquireLock: "takes the lock {resource}",
    c.ReleaseLock: "releases the lock {resource}",
}
CONDITIONS: Final[Mapping[type, str]] = {
    c.JobInState: "{job_id} is in one of the states {states}",
    c.JobMissing: "{job_id} does not exist",
    c.LockHeld: "it holds the lock {resource}",
    c.LeaseHeld: "it holds the lease of {token}",
    c.HashFieldIs: "the field {field_name} of the hash {key} is {value}",
    c.SetHolds: "the set {key} {present} {value}",
}
READS: Final[Mapping[str, str]] = {
    "job": "{job_id}",
    "job_details": "the details of {job_id}",
    "jobs_by_state": "the jobs that are {state}",
    "state": "the state of {job_id}",
    "job_parameter": "the parameter {name} of {job_id}",
    "set_items": "the set {key}",
    "set_lowest": "the set {key} up to the score {high}",
    "set_contains": "whether the set {key} has {value}",
    "hash_entries": "the hash {key}",
    "hash_value": "the field {field} of the hash {key}",
    "list_items": "the list {key}",
    "counter": "the counter {key}",
}
NAMES: Final = ("task", "state", "queue", "key", "resource", "name", "field", "field_name", "server_id")
"""These fields are shown without quotes."""


def job_words(job_id: str) -> Text:
    short = job_id[:ID_CHARS] if RANDOM_ID.fullmatch(job_id) else job_id
    return Text(f"job {short}", tag=Tag.JOB, value=job_id)


class StorageWords:
    """Describes calls. `job_of` returns the job that was fetched with a token, or "", and `is_job`
    says whether a value is the id of a job."""

    def __init__(self, job_of: Callable[[int], str], is_job: Callable[[str], bool]) -> None:
        self._job_of = job_of
        self._is_job = is_job

    def command(self, command: c.Command) -> str:
        if not isinstance(command, c.Transaction):
            return self._filled(OPERATIONS.get(type(command), "maintains the store"), command)
        # An acknowledgement always has the condition of its lease.
        acknowledged = {each.token for each in command.ops if isinstance(each, c.AckFetched)}
        conditions = [
            self.condition(each)
            for each in command.preconditions
            if not (isinstance(each, c.LeaseHeld) and each.token in acknowledged)
        ]
        only_if = fill(" if {}", joined(" and ", conditions)) if conditions else ""
        return fill("commits{}: {}", only_if, self.operations(command.ops))

    def operations(self, ops: Sequence[c.Command]) -> str:
        """Describe what a transaction does. A job that was just named is called "it"."""
        told = list[str]()
        last_job = ""
        for op in ops[:OPERATIONS_MAX]:
            told.append(self._filled(OPERATIONS[type(op)], op, last_job))
            last_job = self._job_in(op) or last_job
        if len(ops) > OPERATIONS_MAX:
            rest = ops[OPERATIONS_MAX:]
            jobs = [hidden(Tag.JOB, job) for job in map(self._job_in, rest) if job]
            told.append(Text(f"and {counted(len(rest), 'more operation')}", *jobs))
        return joined(", ", told) if told else "no changes"

    def _job_in(self, op: c.Command) -> str:
        return getattr(op, "job_id", "") or self._job_of(getattr(op, "token", 0))

    def condition(self, condition: c.Precondition) -> str:
        return self._filled(CONDITIONS[type(condition)], condition)

    def read(self, name: str, args: Mapping[str, Decoded]) -> str:
        values = {key: self._field(key, value, "") for key, value in args.items()}
        if name in READS:
            return fill(READS[name], **values)
        return joined(" ", [name.replace("_", " "), *(fill("{}={}", *each) for each in values.items())])

    def answer(self, name: str, value: Decoded) -> str:
        if value is None or value == []:
            return "nothing"
        if name == "job":
            return f"{value['task']}, {value['state'] or 'without a state'}"
        return str(value["name"]) if name == "state" else self._value(value, "")

    def _filled(self, template: str, record: object, last_job: str = "") -> str:
        names = (part.partition("}")[0] for part in template.split("{")[1:])
        return fill(template, **{name: self._field(name, getattr(record, name), last_job) for name in names})

    def _field(self, name: str, value: Decoded, last_job: str) -> str:
        if name in ("job_id", "token"):
            job_id = self._job_of(value) if name == "token" else value
            if not job_id:
                return "a job"
            return "it" if job_id == last_job else job_words(job_id)
        if name == "present":
            return "has" if value else "lacks"
        if name == "fields":
            return format_value(dict(value))
        return str(value) if name in NAMES else self._value(value, last_job)

    def _value(self, value: Decoded, last_job: str) -> str:
        if isinstance(value, str) and self._is_job(value):
            return "it" if value == last_job else job_words(value)
        if isinstance(value, float):
            return f"{value:.3f}".rstrip("0").removesuffix(".")
        if isinstance(value, list | tuple) and 0 < len(items := [*value]) <= OPERATIONS_MAX:  # pyright: ignore[reportUnknownVariableType, reportUnknownArgumentType]
            return joined(", ", (self._value(each, "") for each in items))  # pyright: ignore[reportUnknownVariableType]
        return format_value(value)  # pyright: ignore[reportUnknownArgumentType]
