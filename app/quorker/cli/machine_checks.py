"""Checks the disk, limits and settings of a member on this machine, for `quorker doctor --data`.

The checks write only a temporary file, with which they measure how long an fsync takes.
"""

import json
import os
import re
import shlex
import tempfile
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, cast

from quorker.cli.check_results import CheckResult, judged
from quorker.runtime.cpus import cpu_quota, times_throttled
from quorker_core.errors import InvalidInput
from quorker_core.wire.frames import WireLimits
from quorker_transport.directory.disk import read_lock
from quorker_transport.member.config import LOW_BYTES
from quorker_transport.network.endpoint import parse_endpoint
from quorker_transport.open_files import FILES_WANTED, file_limit_max
from quorker_transport.syncs import sync_data, sync_file
from quorker_transport.systems import refuse_windows

WRITES: Final = 200
WRITE_BYTES: Final = 4096
FILES_SPARE: Final = 128  # A member needs this many files besides its connections.
# A lower limit of open files is too small to serve a few hundred clients and jobs at once.
FILES_MIN: Final = 1_024
GIB: Final = 2**30
COPY_ON_WRITE: Final = ("btrfs", "zfs", "bcachefs")
UNSAFE_FILE_SYSTEMS: Final = {
    "tmpfs": "it is lost at a restart",
    "ramfs": "it is lost at a restart",
    "overlay": "it is lost with the container",
    "nfs": "its locks and syncs are not reliable",
    "nfs4": "its locks and syncs are not reliable",
}
MOUNTS: Final = Path("/proc/self/mountinfo")
_PROCESS: Final = re.compile(r"process (\d+) on \S+ \(boot (\S+)\)")
_FILES: Final = re.compile(r"^Max open files +(\d+|unlimited)", re.MULTILINE)


def check_machine(data: Path, secret: Path | None) -> Iterator[CheckResult]:
    """Check the machine of the data directory `data`, which need not exist yet. Without `secret`,
    check the secret file that the member last used."""
    refuse_windows("checking the machine of a member")
    directory = next((each for each in (data, *data.absolute().parents) if each.is_dir()), None)
    if directory is None or not os.access(directory, os.W_OK):
        raise InvalidInput(f"cannot write in {data}: run this as the user of the member")
    process, terms = _member(data)
    yield judge_syncs(sync_times(directory), directory)
    yield check_files(process)
    yield check_space(directory)
    yield check_processor(process)
    yield check_file_system(directory, MOUNTS.read_text() if MOUNTS.exists() else "")
    named = terms.get("secret")
    if secret is None and isinstance(named, str) and (process or Path(named).is_absolute()):
        secret = Path(f"/proc/{process}/cwd", named)
    if secret is not None:
        yield check_secret(secret)
    yield from check_authentication(terms)


def _member(data: Path) -> tuple[int | None, Mapping[str, object]]:
    """Return the process id of the member that uses a data directory (None if it is not running),
    and the settings with which that member last started."""
    try:
        holder, line = read_lock(str(data))
    except OSError:
        return None, {}
    found = _PROCESS.search(holder)
    process = int(found[1]) if found and Path(f"/proc/{found[1]}").is_dir() else None
    try:
        terms = json.loads(line)
    except ValueError:
        terms = {}
    return process, cast("Mapping[str, object]", terms) if isinstance(terms, dict) else {}


def sync_times(directory: Path) -> list[float]:
    """Measure writes with their fsync, and return the seconds in ascending order."""
    seconds: list[float] = []
    with tempfile.TemporaryFile(dir=directory) as file:
        number = file.fileno()
        block = bytes(WRITE_BYTES)
        # Preallocate the file by filling it with zeros, as a member does for its log.
        os.pwrite(number, bytes(WRITES * WRITE_BYTES), 0)
        sync_file(number)
        for place in range(WRITES):
            began = time.perf_counter()
            os.pwrite(number, block, place * WRITE_BYTES)
            sync_data(number)
            seconds.append(time.perf_counter() - began)
    return sorted(seconds)


def judge_syncs(seconds: list[float], directory: Path) -> CheckResult:
    p50_ms, p99_ms = (1000 * seconds[len(seconds) * share // 100 - 1] for share in (50, 99))
    text = f"{len(seconds)} writes in {directory}: p50 {p50_ms:.1f} ms, p99 {p99_ms:.1f} ms"
    remedy = "use a faster disk, or one that nothing else writes to"
    return judged("fsync", text, p99_ms, 10, 100, remedy)


def check_files(process: int | None) -> CheckResult:
    """Check the limit of open files. A member raises its soft limit when it starts, so the hard
    limit is checked if no member is running."""
    files = file_limit_max()
    with suppress(OSError):
        if process is not None and (found := _FILES.search(Path(f"/proc/{process}/limits").read_text())):
            files = FILES_WANTED if found[1] == "unlimited" else int(found[1])
    needed = WireLimits().connections_max + FILES_SPARE
    remedy = "raise the limit of the service, as with LimitNOFILE=65536 in systemd"
    return judged("open files", f"at most {files:,}", files, needed, FILES_MIN, remedy, low=True)


def check_space(directory: Path) -> CheckResult:
    found = os.statvfs(directory)
    free = found.f_bavail * found.f_frsize
    size = found.f_blocks * found.f_frsize
    text = f"{free / GIB:,.1f} GiB free, {100 * free / max(1, size):.0f} %"
    remedy = "free some space, because a member with a full disk accepts no new jobs"
    return judged("disk space", text, free, max(GIB, size // 20), LOW_BYTES, remedy, low=True)


def check_processor(process: int | None, root: str = "") -> CheckResult:
    """Check the CPU quota of a container or service, and whether the quota has caused
    throttling."""
    quota = cpu_quota(process, root)
    throttled = times_throttled(process, root)
    text = "no quota" if quota is None else f"a quota of {quota:g} CPUs"
    if quota is not None and quota < 1:
        return CheckResult("warning", "processor", text, "give each member at least one CPU")
    if throttled:
        remedy = "remove the CPU limit, because each pause looks like a dead member"
        return CheckResult("warning", "processor", f"{text}, throttled {throttled:,} times", remedy)
    return CheckResult("ok", "processor", text)


def check_file_system(directory: Path, mounts: str) -> CheckResult:
    """Check the type of the directory's file system. `mounts` is the text of
    /proc/self/mountinfo."""
    real = directory.resolve()
    kinds = dict[Path, str]()
    for line in mounts.splitlines():
        before, _, after = line.partition(" - ")
        place = Path(re.sub(r"\\(\d{3})", lambda found: chr(int(found[1], 8)), before.split()[4]))
        kinds[place] = after.split()[0]
    kind = next((kinds[each] for each in (real, *real.parents) if each in kinds), "unknown")
    if kind in UNSAFE_FILE_SYSTEMS:
        found = f"{directory} is on {kind}, {UNSAFE_FILE_SYSTEMS[kind]}"
        return CheckResult("error", "file system", found, "keep --data on a local disk or a block volume")
    if kind in COPY_ON_WRITE:
        found = f"{directory} is on {kind}, which copies on write, so a full disk can stop the member"
        return CheckResult("warning", "file system", found, "keep ample space free, or use ext4 or XFS")
    return CheckResult("ok", "file system", kind)


def check_secret(path: Path) -> CheckResult:
    try:
        mode = path.stat().st_mode & 0o777
    except OSError as error:
        return CheckResult("error", "secret", f"cannot read {path}", f"{error.strerror}; check --secret-file")
    if mode & 0o007:
        remedy = f"run `chmod 600 {shlex.quote(str(path))}`"
        return CheckResult("error", "secret", f"others can read {path} ({mode:o})", remedy)
    return CheckResult("ok", "secret", f"{path} is private")


def check_authentication(terms: Mapping[str, object]) -> Iterator[CheckResult]:
    """Report an error if the member was last started without authentication on an address that
    other machines can reach."""
    if not terms.get("insecure_no_auth") or terms.get("secret") or terms.get("tls"):
        return
    with suppress(InvalidInput):
        if not parse_endpoint(str(terms.get("listen")), listening=True).is_loopback:
            found = f"anyone who reaches {terms.get('listen')} can run jobs"
            remedy = "use --secret-file or TLS instead of --insecure-no-auth"
            yield CheckResult("error", "authentication", found, remedy)
