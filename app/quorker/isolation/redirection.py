"""Changes what a function object does, so that every reference to it follows.

Replacing a name misses the references that were stored earlier, and some of those cannot be
replaced: pydantic keeps a `default_factory` in Rust, and msgspec keeps it in C.

A function that is written in Python gets other code. One that is written in C consists of a
*definition*, which points to its C code, and of the object that this code gets first. Python's API
has a function for each calling convention that just calls its first argument. So the definition is
exchanged for one that points there, and the first argument for the switch.
"""

import ctypes
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache, partial
from operator import getitem
from pkgutil import resolve_name
from types import CodeType, FunctionType, ModuleType
from typing import Any, Final, TypeAlias

from quorker_core.errors import ConfigurationError
from quorker_transport.assumptions import assumption

Function: TypeAlias = Callable[..., Any]
METH_CLASS: Final = 0x10
FORWARDERS: Final = {
    0x01: "PyObject_CallObject",  # METH_VARARGS
    0x04: "PyObject_CallObject",  # METH_NOARGS
    0x08: "PyObject_CallOneArg",  # METH_O
    0x82: "PyObject_Vectorcall",  # METH_FASTCALL | METH_KEYWORDS
}
_Fields: Final = ctypes.c_size_t * 2  # `m_ml` and `m_self` of a `PyCFunctionObject`


class _Definition(ctypes.Structure):
    """Is a `PyMethodDef`."""

    _fields_ = (
        ("name", ctypes.c_void_p),
        ("code", ctypes.c_void_p),
        ("flags", ctypes.c_int),
        ("doc", ctypes.c_void_p),
    )


class _StandIn(partial[Any]):
    """Takes the place of the object to which a function in C belongs, and calls the switch. Such a
    function is pickled as an attribute of that object, so this one is pickled as the real one."""

    owner: object

    def __reduce__(self) -> tuple[Any, ...]:
        if isinstance(self.owner, ModuleType):
            return resolve_name, (self.owner.__name__,)
        return getitem, ([self.owner], 0)


class Redirection:
    """Lets a function call `switch` instead of its own code. `make_switch` gets a copy of the
    function that keeps its behavior. No two redirections of one function may overlap."""

    def __init__(self, function: Function, make_switch: Callable[[Function], Function]) -> None:
        _functions_can_be_redirected()
        self._function = function
        self._switch = _StandIn(make_switch(_copy_of(function)))
        self._switch.owner = getattr(function, "__self__", None)

    def apply(self, undo: ExitStack) -> None:
        if isinstance(self._function, FunctionType):
            _give_code(undo, self._function, self._switch)
        else:
            _give_definition(undo, self._function, self._switch)


def _copy_of(function: Function) -> Function:
    if isinstance(function, FunctionType):
        return FunctionType(function.__code__, function.__globals__, argdefs=function.__defaults__)
    new = ctypes.PYFUNCTYPE(ctypes.py_object, *3 * [ctypes.c_size_t])(("PyCFunction_NewEx", ctypes.pythonapi))
    copy: Function = new(*_fields_of(function)[:], 0)
    return copy


def _give_code(undo: ExitStack, function: FunctionType, switch: Function) -> None:
    """The function must have no closure and no keyword-only parameter. It keeps its signature,
    because libraries look at that of a default."""
    code = function.__code__
    undo.callback(setattr, function, "__kwdefaults__", None)
    undo.callback(setattr, function, "__code__", code)
    function.__kwdefaults__ = {"switch": switch}
    function.__code__ = _forwarding_code(code)


@cache
def _forwarding_code(real: CodeType) -> CodeType:
    parameters = "".join(f"{name}, " for name in real.co_varnames[: real.co_argcount])
    outer = compile(f"lambda {parameters}*, switch: switch({parameters})", real.co_filename, "eval")
    code = next(each for each in outer.co_consts if isinstance(each, CodeType))
    return code.replace(co_name=real.co_name, co_firstlineno=real.co_firstlineno)


def _give_definition(undo: ExitStack, function: Function, switch: Function) -> None:
    """Both fields change in one step, because other threads may call the function."""
    before = _fields_of(function)[:]
    after = [ctypes.addressof(_forwarding_definition(before[0])), id(switch)]
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(switch))
    undo.callback(ctypes.pythonapi.Py_DecRef, ctypes.py_object(switch))
    undo.callback(_set_fields, function, before)
    _set_fields(function, after)


def _fields_of(function: Function) -> ctypes.Array[ctypes.c_size_t]:
    return _Fields.from_address(id(function) + object.__basicsize__)


def _set_fields(function: Function, values: list[int]) -> None:
    _fields_of(function)[:] = [*values]


@cache
def _forwarding_definition(address: int) -> _Definition:
    real = _Definition.from_address(address)
    if (convention := real.flags & ~METH_CLASS) not in FORWARDERS:
        raise ConfigurationError(
            f"a simulation cannot run, because {ctypes.string_at(real.name).decode()} has the unknown calling "
            f"convention {convention:#x} here: upgrade quorker, or return to the previous version of Python"
        )
    forwarder = getattr(ctypes.pythonapi, FORWARDERS[convention])
    return _Definition(real.name, ctypes.cast(forwarder, ctypes.c_void_p), real.flags, real.doc)


@assumption(
    "the fields of a function that is written in C",
    refuses="a simulation",
    otherwise="a stored clock function would read the real time",
)
def _functions_can_be_redirected() -> bool:
    """Try it on a new object, after a look that changes nothing."""
    text = "real"
    function = text.upper
    definition, first = _fields_of(function)
    if first != id(text) or ctypes.string_at(_Definition.from_address(definition).name) != b"upper":
        return False
    with ExitStack() as undo:
        _give_definition(undo, function, text.title)
        during = function()
    return (during, function(), _copy_of(function)()) == ("Real", "REAL", "REAL")
