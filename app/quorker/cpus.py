"""Counts the CPUs that this process may use, which in a container are fewer than the machine
has."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path


def usable_cpus(root: Path = Path("/")) -> int:
    """Return the lowest of the CPU affinity and the CPU quotas of the process's cgroups, rounded
    up."""
    cpus = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    quotas = [quota for folder in _cgroup_folders(root) if (quota := _quota(folder)) > 0]
    return math.ceil(min([cpus, *quotas]))


def _cgroup_folders(root: Path) -> Iterator[Path]:
    """Yield the cgroups of this process and their ancestors, whose quotas apply too.

    A container may see its own cgroup at the top of the mount while /proc names its path on the
    host. The folders of that path do not exist then, and the last ancestor is the right one.
    """
    try:
        lines = (root / "proc/self/cgroup").read_text(errors="surrogateescape").splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, path = line.split(":", 2)
        if not controllers or "cpu" in controllers.split(","):  # version 2, or version 1
            mount = root / "sys/fs/cgroup" / ("cpu" if controllers else "")
            inside = Path(path.lstrip("/"))
            yield from (mount / folder for folder in (inside, *inside.parents))


def _quota(folder: Path) -> float:
    """Return the quota of one cgroup in CPUs. It is not positive if the cgroup has none."""
    with suppress(OSError, ValueError):  # the file says "max" for no quota
        quota, period = (folder / "cpu.max").read_text().split()
        return int(quota) / int(period)
    with suppress(OSError, ValueError):
        return int((folder / "cpu.cfs_quota_us").read_text()) / int(
            (folder / "cpu.cfs_period_us").read_text()
        )
    return 0
