"""Reads what a file says about the tasks of its App. A case keeps each call as JSON.

Nothing here imports the App, so reading a file runs none of the user's code.
"""

import json
from datetime import date, datetime, time
from typing import Any, Final, NamedTuple, cast

from quorker_core.errors import InvalidInput
from quorker_sim.cluster.cases.deployments.values import Values, table_at
from quorker_sim.world.violation import Misfit

BUILT_IN_TASK: Final = "task"
COUNTER: Final = "$n"
OF_DATES: Final[dict[str, type[date | time]]] = {"$datetime": datetime, "$date": date, "$time": time}
OWN_KEYS: Final = {"delay": "delay", "priority": "priority", "enqueue_timeout": "wait_for"}
"""Maps the options of `using` for which an `enqueue` has a key to that key."""
NEEDS_APP: Final = 'needs an App; add app = "tasks:app" to [cluster]'
COLLECTED: Final = "collected"
ENDS_BLOCK: Final = "ends block"


class AppRefused(Misfit):
    """Says that a file does not fit its App, or that the App would reach the real machine."""


class TaskCall(NamedTuple):
    """Names a task, its arguments and the options of `using`. `where` is its line in the file.

    `app` is "" for the App of `[cluster]`. The next three fields are the handles of the job itself,
    of what it waits for and of its batch, or 0. `step` is "" outside the block of a batch.
    """

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    using: dict[str, Any]
    where: str
    app: str = ""
    handle: int = 0
    after: int = 0
    batch: int = 0
    step: str = ""

    def words(self) -> str:
        """Return the name of the task, and its arguments if there are any."""
        given = [*map(repr, self.args), *(f"{name}={value!r}" for name, value in self.kwargs.items())]
        return f"{self.task}({', '.join(given)})" if given else self.task

    def encoded(self) -> str:
        """Return JSON, without the optional fields if none is set."""
        required = len(self._fields) - len(self._field_defaults)
        return json.dumps(self if any(self[required:]) else self[:required], default=_date_as_table)

    @classmethod
    def of(cls, encoded: str) -> TaskCall:
        """Decode a call. "" stands for the built-in task. Raises `InvalidInput`."""
        try:
            call = cls(*json.loads(encoded, object_hook=_table_as_date)) if encoded else BUILT_IN_CALL
        except ValueError, TypeError:
            call = None
        if call is None or [*map(type, call)] != [*map(type, BUILT_IN_CALL)]:
            raise InvalidInput(f"call: {encoded!r:.80} is damaged; save the run again from its file")
        return call


BUILT_IN_CALL: Final = TaskCall(BUILT_IN_TASK, [], {}, {}, "enqueue")


def _date_as_table(value: object) -> dict[str, str]:
    for key, kind in OF_DATES.items():
        if isinstance(value, kind):
            return {key: value.isoformat()}
    raise TypeError(f"has {value!r:.40}, which a TOML file cannot have")


def _table_as_date(table: dict[str, Any]) -> object:
    key = next(iter(table), "")
    return OF_DATES[key].fromisoformat(table[key]) if key in OF_DATES else table


def app_in(values: Values) -> str:
    """Return the value of `app`, or "" if the table has none."""
    if "app" not in values:
        return ""
    module, _, name = (app := str(values["app"])).partition(":")
    if not all(part.isidentifier() for part in (*module.split("."), name)):
        values.refuse("app", 'must be MODULE:NAME, such as "tasks:app" for `app` in tasks.py')
    return app


def name_in(values: Values, number: int) -> str:
    """Return the `name` of an `enqueue`, or ""."""
    return values.name("name", "").replace(COUNTER, str(number)) if "name" in values else ""


def call_in(values: Values, number: int, *, has_app: bool) -> str:
    """Return the encoded call of a line, or "" for the built-in task. `number` counts the
    repetitions of the line."""
    if not has_app:
        for key in (each for each in ("task", "args", "using", "name", "app") if each in values):
            values.refuse(key, NEEDS_APP)
        return ""
    if not isinstance(task := values["task"], str):
        values.refuse("task", "must be the name of a task, in quotes")
    given = _counted(values.given.get("args", []), number)
    if type(given) not in (list, dict):
        values.refuse("args", "must be a list of arguments, or a table of them by name")
    using = _counted(table_at(values.given.get("using", {}), f"{values.where}.using"), number)
    for option in using:
        if option in ("after", "batch"):
            if type(using[option]) not in (str, int) or using[option] == "":
                values.refuse("using", f'must have one name in `{option}`, as {option} = "import"')
            using[option] = str(using[option])
        if option == "enqueue_on_commit":
            values.refuse("using", f"has {option!r}, which needs running code; use Simulation(app) for that")
        if OWN_KEYS.get(option, "") in values:
            values.refuse("using", f"has {option!r}, and the line has `{OWN_KEYS[option]}`; leave one out")
    if "priority" in values:
        using["priority"] = values["priority"]
    is_by_name = isinstance(values.given.get("args"), dict)
    args: list[Any] = [] if is_by_name else given
    kwargs: dict[str, Any] = given if is_by_name else {}
    try:
        return TaskCall(task, args, kwargs, using, values.where, app_in(values)).encoded()
    except TypeError as error:
        raise InvalidInput(f"{values.where}: {error}") from None


def _counted(value: Any, number: int) -> Any:
    """Return a copy with the number in place of each "$n"."""
    if isinstance(value, dict):
        return {key: _counted(each, number) for key, each in cast("dict[str, object]", value).items()}
    if isinstance(value, list):
        return [_counted(each, number) for each in cast("list[object]", value)]
    if isinstance(value, str):
        return number if value == COUNTER else value.replace(COUNTER, str(number))
    return value
