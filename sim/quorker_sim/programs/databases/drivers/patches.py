"""Replaces attributes of a driver for programs. The test and its threads get the real ones."""

from collections.abc import Callable
from contextlib import ExitStack
from functools import partial, wraps
from typing import Any, NoReturn

from quorker.isolation.immutable_types import set_attribute
from quorker_sim.programs.disk.guard import stop_unsimulated_code
from quorker_sim.programs.processes.process import current, refuse


class Patches(ExitStack):
    """Holds the patches of one run. Each method skips the names that this version of the driver
    lacks. A replacement gets the real function first, and then the arguments."""

    def set(self, owner: object, name: str, value: object) -> None:
        if name in vars(owner):
            self.callback(set_attribute, owner, name, vars(owner)[name])
            set_attribute(owner, name, value)

    def wrap(self, owner: object, names: str, replacement: Callable[..., Any]) -> None:
        """Replace functions, methods or the getters of properties, for all callers."""
        for name in filter(vars(owner).__contains__, names.split()):
            real = vars(owner)[name]
            if type(real) is classmethod:
                self.set(owner, name, classmethod(_function(replacement, vars(owner)[name].__func__)))
            elif callable(real):
                self.set(owner, name, _function(replacement, real))
            else:
                self.set(owner, name, property(partial(replacement, real.__get__), real.__set__))

    def switch(self, owner: object, names: str, simulated: Callable[..., Any]) -> None:
        """Like `wrap`, but only for programs."""
        self.wrap(owner, names, partial(switched, simulated))

    def forbid(self, owner: object, names: str, act: str, remedy: str) -> None:
        """Fail the run if a program makes one of these calls. `{}` in `act` stands for its name."""
        for name in names.split():
            self.switch(owner, name, partial(_refuse, act.format(name), remedy))


def _function(replacement: Callable[..., Any], real: Any) -> Callable[..., Any]:
    @wraps(real)
    def call(*args: Any, **named: Any) -> Any:
        return replacement(real, *args, **named)

    return call


def switched(simulated: Callable[..., Any], real: Any, /, *args: Any, **named: Any) -> Any:
    if current() is not None:
        return simulated(real, *args, **named)
    stop_unsimulated_code("a real PostgreSQL server")
    return real(*args, **named)


def unchanged(real: Any, /, *args: Any, **named: Any) -> Any:
    """Make the real call. A switch to this function only stops code that is not simulated."""
    return real(*args, **named)


def _refuse(act: str, remedy: str, /, *_: object, **__: object) -> NoReturn:
    refuse(act, remedy)


def refuse_old_connection(*_: object, **__: object) -> NoReturn:
    refuse(
        "uses a PostgreSQL connection that was opened before the run, or by another process,",
        "connect in the program, and name the program by its file if a module keeps the connection or a pool; "
        "if that module is installed, name its package in `own_packages`",
    )
