"""Makes Linux look like macOS or Windows to quorker, in each process that has this folder in its
PYTHONPATH. `IMITATED_SYSTEM` is a file that `test_imitations.py` writes.

Only callers in quorker's packages see the other system. Python and the libraries go on using Linux,
so this shows nothing about another kernel.
"""

import builtins
import ctypes
import enum
import errno
import fcntl
import io
import json
import os
import platform
import resource
import selectors
import signal
import socket
import stat
import sys
from importlib import import_module
from pathlib import Path

SETTINGS = json.loads(Path(os.environ["IMITATED_SYSTEM"]).read_text())
FULL_SYNC = 51
FOLDERS_OF_LINUX = ("/proc/", "/sys/", "/dev/shm/")
ABSENT = object()


def is_quorker(variables):
    return str(variables.get("__name__")).startswith(("quorker", "pytest_quorker"))


def show(module, values):
    """Give names of a module other values for quorker, or hide them with `ABSENT`."""

    def switch(name):
        def read(_):
            is_ours = is_quorker(sys._getframe(1).f_globals)
            value = values[name] if is_ours else vars(module).get(name, ABSENT)
            if value is ABSENT:
                raise AttributeError(f"{module.__name__}.{name} does not exist on {SETTINGS['platform']}")
            return value

        return property(read, lambda _, value: vars(module).update({name: value}))

    def missing(_, name):
        raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")

    # Without a `__getattr__`, Python's optimized lookup reads a module's globals directly.
    members = {"__getattr__": missing} | {name: switch(name) for name in values}
    module.__class__ = type("Imitated", (type(module),), members)


def refuse(code, *path):
    raise OSError(code, os.strerror(code), *path)


class OtherSys:
    """Stands for `sys`, whose class cannot be changed: Python makes all modules of that class."""

    platform = SETTINGS["platform"]

    def __getattr__(self, name):
        return getattr(sys, name)

    def __setattr__(self, name, value):
        setattr(sys, name, value)


def hide_missing_names():
    real_import = builtins.__import__

    def import_unless_missing(name, globals=None, *args, **kwargs):  # noqa: A002
        if name in SETTINGS["modules"] and is_quorker(globals or {}):
            raise ModuleNotFoundError(f"No module named {name!r}")
        if name == "sys" and is_quorker(globals or {}):
            return OtherSys()
        return real_import(name, globals, *args, **kwargs)

    for name, missing in SETTINGS["names"].items():
        show(import_module(name), dict.fromkeys(missing, ABSENT))
    builtins.__import__ = import_unless_missing


def hide_files_of_linux():
    def hiding(real):
        def call(path=".", *args, **kwargs):
            # Dask imports psutil, which has chosen its code for Linux and needs /proc.
            is_psutil = str(sys._getframe(1).f_globals.get("__name__")).startswith("psutil")
            if not is_psutil and isinstance(path, str | Path) and f"{path}/".startswith(FOLDERS_OF_LINUX):
                refuse(errno.ENOENT, path)
            return real(path, *args, **kwargs)

        return staticmethod(call)  # Like the real function, it does not become a method of a class.

    builtins.open = io.open = hiding(io.open)
    os.stat, os.listdir = hiding(os.stat), hiding(os.listdir)


def imitate_macos():
    def control(handle, command, *args):
        if command != FULL_SYNC:
            return fcntl.fcntl(handle, command, *args)
        with open(SETTINGS["full_syncs"], "a") as log:
            print(os.readlink(f"/proc/self/fd/{handle}"), file=log)
        return os.fsync(handle)

    def bind(sock, address, real=socket.socket.bind):
        is_too_long = isinstance(address, str) and len(address) > 103
        return refuse(errno.ENAMETOOLONG, address) if is_too_long else real(sock, address)

    socket.socket.bind = bind
    show(fcntl, {"F_FULLFSYNC": FULL_SYNC, "fcntl": control})
    show(platform, {"system": lambda: "Darwin"})
    show(signal, {"SIGINFO": signal.SIGPWR})
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))


def imitate_windows():
    def read(handle, size):
        return refuse(errno.EBADF) if stat.S_ISSOCK(os.fstat(handle).st_mode) else os.read(handle, size)

    def open_file(path, *args):
        return refuse(errno.EACCES, path) if os.path.isdir(path) else os.open(path, *args)

    def sync(handle):
        is_read_only = fcntl.fcntl(handle, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY
        return refuse(errno.EBADF) if is_read_only else os.fsync(handle)

    def load_library(name):
        if name is None:  # Elsewhere, this means the running program.
            raise TypeError("argument of type 'NoneType' is not iterable")
        return ctypes.CDLL(name)

    kept = {each.name: each for each in signal.Signals if each.name not in SETTINGS["names"]["signal"]}
    added = {"CTRL_C_EVENT": 0, "CTRL_BREAK_EVENT": 1, "SIGBREAK": 21}  # The first two are no signals.
    show(signal, {"Signals": enum.IntEnum("Signals", kept | added), **added})
    show(ctypes, {"CDLL": load_library})
    show(os, {"name": "nt", "read": read, "open": open_file, "fsync": sync})
    show(platform, {"system": lambda: "Windows"})
    show(selectors, {"DefaultSelector": selectors.SelectSelector})
    show(import_module("trio.lowlevel"), {"FdStream": ABSENT})


hide_missing_names()
hide_files_of_linux()
{"darwin": imitate_macos, "win32": imitate_windows}[SETTINGS["platform"]]()
