"""Finds the Python interpreter for new processes."""

import os
import sys


def python_executable() -> str:
    """Return `sys.executable`, unless that is a server with an embedded Python, such as uWSGI or
    Apache.

    The environment of an embedded Python has a program of the same version. If it has none, the
    start of `sys.executable` fails with a message that names it.
    """
    own = sys.executable or ""
    if _is_python(own) or _is_python(os.path.realpath(own)):
        return own
    name = f"python{sys.version_info.major}.{sys.version_info.minor}"
    programs = [os.path.join(prefix, "bin", name) for prefix in (sys.exec_prefix, sys.base_exec_prefix)]
    return next((program for program in programs if os.access(program, os.X_OK)), own)


def _is_python(program: str) -> bool:
    name = os.path.basename(program).lower()
    return "python" in name or "pypy" in name
