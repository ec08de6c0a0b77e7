"""Installs a released wheel beside this version, for mixed clusters and comparisons."""

import subprocess
import sys
import sysconfig
import venv
from hashlib import sha256
from pathlib import Path
lazy import fcntl  # Windows lacks it.


def python_with(wheel: Path) -> Path:
    """Return the path of a Python interpreter that has this wheel installed. The first process that
    needs the wheel installs it, while other processes wait."""
    folder = Path(sys.prefix) / "released" / sha256(wheel.read_bytes()).hexdigest()[:16]
    folder.parent.mkdir(exist_ok=True)
    with folder.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "installed").exists():
            _install(wheel, folder)
    return folder / "bin/python"


def _install(wheel: Path, folder: Path) -> None:
    """Install the wheel in a new environment that shares this one's other packages, so that nothing
    is downloaded."""
    venv.create(folder, clear=True)
    pip = (sys.executable, "-m", "pip", "--python", folder / "bin/python", "--disable-pip-version-check")
    subprocess.run([*pip, "install", "--quiet", "--no-index", "--no-deps", wheel], check=True)
    (site_packages,) = folder.glob("lib/python*/site-packages")
    (site_packages / "shared.pth").write_text(sysconfig.get_path("purelib"))
    (folder / "installed").touch()
