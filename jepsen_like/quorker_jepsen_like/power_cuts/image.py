"""Builds the guest from Debian's packages, conda-forge's Python and a wheel of the working tree.

This machine's apt configuration says where Debian's packages come from. They are only unpacked into
a folder, so nothing is installed on this machine, and none of their scripts runs.
"""

import os
import platform
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final, NamedTuple

from quorker_core.errors import ConfigurationError

PACKAGE: Final = Path(__file__).absolute().parent
CHECKOUT: Final = PACKAGE.parents[2]
# The programs that this machine needs, and the Debian package of each.
HOST_PROGRAMS: Final = {
    "apt-get": "apt",
    "dpkg-deb": "dpkg",
    "chroot": "coreutils",
    "mke2fs": "e2fsprogs",
    "setpriv": "util-linux",
}
GUEST_PACKAGES: Final = (
    "user-mode-linux",
    "base-files",
    "busybox-static",
    "tzdata",
    "e2fsprogs",
    "xfsprogs",
    "btrfs-progs",
)
LIBRARIES: Final = "opt/quorker"
PYTHON: Final = "opt/python"  # Debian's Python is too old.
VERSION: Final = f"{sys.version_info.major}.{sys.version_info.minor}"
INIT: Final = f"""\
#!/bin/busybox sh
export PATH=/{PYTHON}/bin:/usr/sbin:/usr/bin:/sbin:/bin PYTHONPATH=/{LIBRARIES} LANG=C.UTF-8 USER=root
busybox mount -t proc proc /proc
busybox mount -t sysfs sys /sys
busybox mount -t tmpfs tmp /tmp
busybox mount -t tmpfs mnt /mnt
busybox insmod /usr/lib/uml/modules/*/kernel/drivers/block/virtio_blk.ko
busybox ip link set lo up
exec <> /dev/tty1 >&0 2>&0
busybox stty -echo -onlcr
python3 -m quorker_jepsen_like.power_cuts.guest
"""


class Image(NamedTuple):
    """Names the kernel, which is a program of this machine, and the guest's root file system."""

    kernel: Path
    root: Path


def missing_requirements() -> list[str]:
    """Return what this machine lacks for the campaign, each with its remedy."""
    if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
        return [f"Debian on x86_64, but this is {platform.system()} on {platform.machine()}"]
    missing: list[str] = []
    if os.geteuid() != 0:
        missing.append("root, because it calls chroot: run it with sudo")
    for program, package in HOST_PROGRAMS.items():
        if shutil.which(program) is None:
            missing.append(f"the program {program} on the PATH: install Debian's package {package}")
    if shutil.which("micromamba") is None:
        missing.append("the program micromamba on the PATH, which installs the Python of the guest")
    return missing


def build_image(folder: Path) -> Image:
    """Build the guest in an empty folder. Raises `ConfigurationError` if a step fails."""
    tree = folder / "tree"
    _unpack_debian(folder / "apt", tree)
    create = ("micromamba", "create", "--yes", "--always-copy", "--override-channels", "-c", "conda-forge")
    _run("install Python", *create, "--prefix", tree / PYTHON, f"python={VERSION}")
    _install_quorker(tree)
    for name in ("dev", "proc", "sys", "tmp", "mnt"):
        (tree / name).mkdir(exist_ok=True)
    (tree / "init").write_text(INIT)
    (tree / "init").chmod(0o755)
    image = Image(kernel=tree / "usr/bin/linux.uml", root=folder / "root.img")
    _run("make the root file system", "mke2fs", "-q", "-t", "ext4", "-d", tree, image.root, "1G")
    return image


def _unpack_debian(state: Path, tree: Path) -> None:
    """Unpack the packages with all their dependencies. apt gets a state of its own, in which
    nothing is installed yet."""
    for name in ("lists", "archives"):
        (state / name / "partial").mkdir(parents=True)
    (state / "status").touch()
    apt = (
        "apt-get",
        f"--option=Dir::State={state}",
        f"--option=Dir::State::status={state}/status",
        f"--option=Dir::Cache={state}",
    )
    _run("read the lists of Debian's packages", *apt, "update")
    download = ("install", "--yes", "--download-only", "--no-install-recommends")
    _run(f"download Debian's packages {', '.join(GUEST_PACKAGES)}", *apt, *download, *GUEST_PACKAGES)
    for archive in sorted(state.glob("archives/*.deb")):
        _run(f"unpack {archive.name}", "dpkg-deb", "--extract", archive, tree)


def _install_quorker(tree: Path) -> None:
    """Install a wheel of the working tree, and add this package, which no wheel contains."""
    libraries = tree / LIBRARIES
    pip = (sys.executable, "-m", "pip")
    _run("build the wheel", *pip, "wheel", "--no-deps", "--wheel-dir", tree.parent, CHECKOUT)
    (wheel,) = tree.parent.glob("*.whl")
    options = (f"--target={libraries}", f"--python-version={VERSION}", "--only-binary=:all:", "--no-compile")
    constraints = f"--constraint={CHECKOUT}/constraints.txt"
    _run("install the wheel", *pip, "install", *options, constraints, f"{wheel}[cli,large]")
    shutil.copytree(PACKAGE, libraries / "quorker_jepsen_like" / PACKAGE.name)
    # The guest cannot write to its root, so it would compile all modules at every boot.
    compileall = (f"/{PYTHON}/bin/python3", "-m", "compileall", "-q", "-x", "quorker_sim")
    _run(
        "compile the modules", "chroot", tree, *compileall, f"/{LIBRARIES}", f"/{PYTHON}/lib/python{VERSION}"
    )


def _run(purpose: str, *command: str | Path) -> None:
    ran = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    if ran.returncode != 0:
        raise ConfigurationError(f"cannot {purpose} for the guest:\n{ran.stdout[-2000:]}")
