"""Counts the CPUs that a process may use, which in a container are fewer than the machine has."""

import math
import os
from collections.abc import Iterator
from contextlib import suppress


def usable_cpus(root: str = "") -> int:
    """Return the lower of this process's CPU affinity and CPU quota, rounded up."""
    cpus = os.process_cpu_count() or 1
    return math.ceil(min(cpus, cpu_quota(None, root) or cpus))


def cpu_quota(process: int | None, root: str = "") -> float | None:
    """Return the lowest quota of the cgroups of a process in CPUs, or None if they have none."""
    quotas = [quota for folder in _cgroup_folders(process, root) if (quota := _quota(folder)) > 0]
    return min(quotas, default=None)


def times_throttled(process: int | None, root: str = "") -> int:
    """Return how often a quota has paused the cgroups of a process."""
    times = 0
    for folder in _cgroup_folders(process, root):
        with suppress(OSError, ValueError):
            reported = dict(line.split() for line in _read(f"{folder}/cpu.stat").splitlines())
            times += int(reported.get("nr_throttled", 0))
    return times


def _cgroup_folders(process: int | None, root: str) -> Iterator[str]:
    """Yield the cgroups of a process, by default of this one, and their ancestors, whose quotas
    apply too.

    A container may see its own cgroup at the top of the mount while /proc names its path on the
    host. The folders of that path do not exist then, and the last ancestor is the right one.
    """
    try:
        lines = _read(f"{root}/proc/{process or 'self'}/cgroup").splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if not controllers or "cpu" in controllers.split(","):  # Version 2 of cgroups names no controllers.
            mount = f"{root}/sys/fs/cgroup/{'cpu' if controllers else ''}"
            names = path.rstrip("/").split("/")
            yield from (os.path.join(mount, *names[:depth]) for depth in range(len(names), 0, -1))


def _quota(folder: str) -> float:
    """Return the quota of one cgroup in CPUs. It is not positive if the cgroup has none."""
    with suppress(OSError, ValueError):  # the file says "max" for no quota
        quota, period = _read(f"{folder}/cpu.max").split()
        return int(quota) / int(period)
    with suppress(OSError, ValueError):
        return int(_read(f"{folder}/cpu.cfs_quota_us")) / int(_read(f"{folder}/cpu.cfs_period_us"))
    return 0


def _read(path: str) -> str:
    """Return the text of a file, without `pathlib`, which would slow down `import quorker`."""
    with open(path, errors="surrogateescape") as file:
        return file.read()
