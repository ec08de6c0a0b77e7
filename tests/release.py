"""`make release`: builds the wheel and the source distribution in `dist/`, and tests both as users
install them. `test_installed.py` also checks the text that PyPI shows. Each extra and each target
under "Try quorker" is also used in an environment of its own. None of these environments has
`constraints.txt`, and `make test-latest` runs the quick tests without it too.

The last lines say how each one ended.
"""

import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path

ROOT = Path(__file__).parents[1]
NEEDED = (
    "LICENSE",
    "NOTICE",
    "SECURITY.md",
    "Makefile",
    "constraints.txt",
    "mkdocs.yml",
    "package.json",
    "docs/index.md",
)
INSTALLED = "tests/project/test_installed.py"
ALONE = "tests/project/installations"
RELATIVE_LINK = re.compile(r"\]\(([\w./-]+?)/?(?:#[\w-]+)?\)")


def flaws_of(sdist: Path) -> list[str]:
    """Return the wheels in the source distribution, and what it lacks of the files that the README
    links to or that `make` needs."""
    with tarfile.open(sdist) as archive:
        files = [Path(*Path(name).parts[1:]) for name in archive.getnames()]
    present = {path for file in files for path in (file, *file.parents)}
    needed = {*NEEDED, *RELATIVE_LINK.findall((ROOT / "README.md").read_text())}
    lacking = [f"lacks {name}" for name in sorted(needed) if Path(name) not in present]
    return lacking + [f"contains {file}" for file in files if file.suffix == ".whl"]


def result_of(tests: str, file: Path) -> str:
    """Run the tests, which install this file of quorker."""
    print(f"--- {tests} with {file.name}", flush=True)
    tested = {"QUORKER_TESTED_FILE": str(file)}
    test = [sys.executable, "-m", "pytest", "-q", "-rfEs", tests]
    ran = subprocess.run(test, cwd=ROOT, env=os.environ | tested, check=False)
    return "passed" if ran.returncode == 0 else "FAILED"


def main() -> int:
    dist = ROOT / "dist"
    for former in dist.glob("quorker-*"):
        former.unlink()
    subprocess.run([sys.executable, "-m", "build", "--outdir", dist, ROOT], check=True)
    built = sorted(dist.glob("quorker-*"))
    (sdist,) = dist.glob("quorker-*.tar.gz")
    if flaws := flaws_of(sdist):
        print(*(f"{sdist.name} {flaw}" for flaw in flaws), sep="\n")
        return 1
    results = {file.name: result_of(INSTALLED, file) for file in built}
    (wheel,) = dist.glob("quorker-*.whl")
    results["each extra and target alone"] = result_of(ALONE, wheel)
    latest = subprocess.run(["make", "--no-print-directory", "test-latest"], cwd=ROOT, check=False)
    results["the quick tests with the latest libraries"] = "FAILED" if latest.returncode else "passed"
    print(*(f"{name}: {result}" for name, result in results.items()), sep="\n")
    return int("FAILED" in results.values())


if __name__ == "__main__":
    sys.exit(main())
