"""`make release`: builds the wheel and the source distribution in `dist/`, and tests both as users
install them, on each Python that users may have.

The last lines say how each one ended, and which Python was not found.
"""

from __future__ import annotations

import os
import subprocess
import sys

from other_versions import ROOT, installed_pythons


def main() -> int:
    dist = ROOT / "dist"
    for former in dist.glob("quorker-*"):
        former.unlink()
    subprocess.run([sys.executable, "-m", "build", "--outdir", dist, ROOT], check=True)
    built = sorted(dist.glob("quorker-*"))
    results: dict[str, str] = {}
    for version, python in installed_pythons(results):
        for file in built:
            name = f"{file.name} on Python {version}"
            print(f"--- {name}", flush=True)
            tested = {"QUORKER_TESTED_FILE": str(file), "QUORKER_TESTED_PYTHON": python}
            test = [sys.executable, "-m", "pytest", "-q", "tests/project/test_installed.py"]
            ran = subprocess.run(test, cwd=ROOT, env=os.environ | tested, check=False)
            results[name] = "passed" if ran.returncode == 0 else "FAILED"
    print(*(f"{name}: {result}" for name, result in results.items()), sep="\n")
    return int("passed" not in results.values() or "FAILED" in results.values())


if __name__ == "__main__":
    sys.exit(main())
