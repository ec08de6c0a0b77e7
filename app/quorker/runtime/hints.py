"""Suggests quorker's equivalent when code uses an attribute that only another task queue library
has."""

from typing import Final, NoReturn

_RECURRING: Final = "@app.recurring(...) above the task, or app.schedules.set(...)"
_INSTEAD: Final = {
    "AsyncResult": "app.job(id)",
    "send_task": 'app.tasks["name"].enqueue(...)',
    "autodiscover_tasks": 'App(..., imports=["shop.tasks"])',
    **dict.fromkeys(("conf", "config_from_object"), "options of App, app.node and app.connect"),
    **dict.fromkeys(("add_periodic_task", "on_after_configure", "on_after_finalize"), _RECURRING),
    "control": "app.workers, app.queues or job.cancel()",
    "worker_main": "`quorker worker MODULE:app` in a shell",
}


def no_attribute(of: object, name: str, instead: str) -> AttributeError:
    """Return the error for a missing attribute. `instead` says what to write, or is ""."""
    advice = f": write {instead}" if instead else ""
    return AttributeError(f"{type(of).__name__!r} object has no attribute {name!r}{advice}", name=name)


def refuse_attribute(app: object, name: str) -> NoReturn:
    """Raise the `AttributeError` of an App, with a hint if another library has this attribute."""
    raise no_attribute(app, name, _INSTEAD.get(name, ""))
