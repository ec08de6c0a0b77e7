"""`make test-changed`: runs the slow tests that belong to the changed files, also the costly ones.

    python tests/changed.py [BASE] [ARGUMENTS OF PYTEST]

A file has changed if it differs from the commit at which this branch left BASE, or is untracked.
These tests belong to it:

1. A test file belongs to itself.
2. The tests in the matching folder: `tests/core/raft/` for `core/quorker_core/raft/log.py` or for
   `tests/core/raft/conftest.py`. Subfolders are not included.
3. The tests that import the file, or have its name in their text.
4. The tests that `ALSO` lists for it.

The rule does not follow imports further, so only `.ci/run full` has all that a change can break.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

ROOT = Path(__file__).absolute().parents[1]
SOURCE_ROOTS = ("core", "transport", "sim", "app", "jepsen_like")
SIM = "sim/quorker_sim"
PRINTED_RUNS = ["project/test_simulation_guides.py", "project/test_notebooks.py"]
SIMULATED_CLUSTER = [
    *PRINTED_RUNS,
    "sim/scenarios/*",
    "sim/test_regressions.py",
    "sim/verification/mutants/*",
    "sim/verification/guarantees/*",
    "sim/cluster/stories/narration/*",
]
REAL_CLUSTER = ["e2e/cluster/*", "e2e/upgrades/*", "jepsen_like/*", "limits/*"]
ON_STACK = ["sim/stack_engine/*", "sim/deployment/*", "sim/workloads/an_app/*", "sim/workloads/trials/*"]
INSTALLATIONS = "project/installations/*"
FAULT_MATRIX = "sim/core_engine/faults/test_matrix.py"
REMOTE_SEARCHES = ("sim/search/remote/*",)
USERS_OF_DASK = (
    "sim/quorker_sim/commands/*.py",
    f"{SIM}/experiments/sweeps.py",
    f"{SIM}/simulation/seed_runs.py",
    f"{SIM}/search/processes.py",
    f"{SIM}/verification/guarantees/seed_campaign.py",
)
OF_ENGINES = (
    "world", "cases", "scenario_files", "generators", "disks", "oracles", "client_requests", "core_engine",
    "stack_engine", "search", "deployment", "workloads", "runner", "cluster", "sans_io",
)  # fmt: skip
OF_SIMULATIONS = ("harness", "hosts", "programs", "state_machines", "simulation", "races")
ALSO = {
    "*.py": ["project/test_tidy.py", "project/test_names.py", "project/test_private_apis.py"],
    "*.md": ["project/test_names.py", "project/test_docs.py", "project/test_code_in_docs.py"],
    "Makefile": ["project/test_nightly.py", INSTALLATIONS],
    "tests/cost*": ["project/test_costs.py", "project/test_changed.py"],
    "docs/internals/*": ["project/test_simulation_guides.py"],
    "pyproject.toml": ["project/test_installed.py", INSTALLATIONS],
    "docs/*": ["project/test_site.py"],
    "docs/*.md": ["project/test_guide.py"],
    "docs/operate/*": ["project/test_command_guide.py", "jepsen_like/test_rehearsal.py"],
    "docs/simulate/*": ["project/test_simulation_guides.py"],
    "notebooks/*": ["project/test_notebooks.py", "project/test_jupyter.py"],
    "bench/*": ["project/test_bench.py"],
    "deploy/*": ["deploy/*"],
    "examples/*": ["e2e/examples/*", "project/installations/test_make_targets.py"],
    "core/*": [*SIMULATED_CLUSTER, *REAL_CLUSTER, "sim/runner/*", "sim/workloads/jobs_on_core/*"],
    "core/quorker_core/jobs/*": ["sim/workloads/store_alone/*", "sim/oracles/model/*"],
    "core/quorker_core/raft/*": ["sim/campaigns/exhaustive/*"],
    "transport/*": [*SIMULATED_CLUSTER, *REAL_CLUSTER, *ON_STACK, "platforms/*"],
    "transport/quorker_transport/assumptions.py": ["project/test_failed_assumptions.py"],
    "app/*": [
        "project/test_guide.py",
        "project/test_shared_objects.py",
        "project/test_typing.py",
        "platforms/*",
    ],
    "app/*outbox*": ["e2e/outbox/*", "e2e/examples/test_outbox*"],
    "*/pytest_quorker*.py": ["app/test_pytest*", "project/test_installed.py"],
    "app/quorker/cli/*": ["project/test_command_guide.py", "jepsen_like/test_rehearsal.py"],
    "sim/quorker_sim/commands/*": PRINTED_RUNS,
    "app/quorker/client/*": [*ON_STACK, "e2e/cluster/*"],
    "app/quorker/durable/*": [*ON_STACK, "released/sleeping/*", "e2e/*/test_durable*"],
    "app/quorker/values/*": ["released/sleeping/*"],
    "app/quorker/worker/*": [*ON_STACK, "e2e/cluster/*"],
    "jepsen_like/*": ["e2e/cluster/*"],
    **{f"{SIM}/{each}/*": [*SIMULATED_CLUSTER, FAULT_MATRIX] for each in OF_ENGINES},
    f"{SIM}/experiments/*": PRINTED_RUNS,
    **dict.fromkeys(USERS_OF_DASK, REMOTE_SEARCHES),
    **{f"{SIM}/{each}/*": [*PRINTED_RUNS, FAULT_MATRIX, "e2e/examples/*"] for each in OF_SIMULATIONS},
    "app/quorker/isolation/*": ["app/testing/*", "sim/simulation/*", "sim/programs/*"],
    f"{SIM}/*stories/*": [*PRINTED_RUNS, "sim/*stories/*", "sim/scenarios/*"],
    f"{SIM}/verification/*": ["sim/commands/*", "sim/campaigns/*"],
    "tests/released/*": ["released/*"],
}
"""Patterns of changed files, and patterns of tests that use these files without naming them."""


def changed_files(root: Path, base: str) -> list[str]:
    def git(*words: str) -> str:
        done = subprocess.run(["git", *words], cwd=root, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"cannot compare with {base!r}; set BASE to a commit or branch. {done.stderr.strip()}")
        return done.stdout

    fork = git("merge-base", base, "HEAD").strip()
    names = git("diff", "-z", "--name-only", "--no-renames", fork)
    names += git("ls-files", "-z", "--others", "--exclude-standard")
    return sorted(filter(None, names.split("\0")))


def slow_files(root: Path) -> dict[str, str]:
    """Return the text of each file that has slow tests."""
    texts = {str(path.relative_to(root)): path.read_text() for path in root.glob("tests/**/test_*.py")}
    return {name: text for name, text in texts.items() if "mark.slow" in text}


def matching_folder(root: Path, changed: Path) -> Path | None:
    """Return the nearest folder of `tests/` that mirrors the folder of this file."""
    top, *below = changed.parts
    if top not in (*SOURCE_ROOTS, "tests"):
        return None
    mirrored = changed if top == "tests" else Path("tests", top, *below[1:-1], changed.name)
    return next(folder for folder in mirrored.parents if (root / folder).is_dir())


def mention_of(changed: Path) -> re.Pattern[str]:
    """Return a pattern for the imports of a module, and for the name of any other file."""
    if changed.suffix != ".py" or changed.parts[0] not in (*SOURCE_ROOTS, "tests"):
        return re.compile(rf'["/]{re.escape(changed.name if changed.suffix else str(changed))}"')
    parts = changed.with_suffix("").parts[changed.parts[0] != "tests" :]
    *package, name = parts[:-1] if changed.stem == "__init__" else parts
    dotted, parent = r"\.".join([*package, name]), r"\.".join(package)
    return re.compile(rf"(from|import) {dotted}\s|from {parent} import (\([^)]*|.*)\b{name}\b")


def tests_of(root: Path, changed: Path, slow: dict[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the test files that belong to a changed file, each with the reason."""
    folder = None if changed.match("test_*.py") else matching_folder(root, changed)
    also = [each for pattern, tests in ALSO.items() if fnmatch(str(changed), pattern) for each in tests]
    mention = mention_of(changed)
    for test, text in slow.items():
        if Path(test) == changed:
            yield test, "has changed"
        elif Path(test).parent == folder:
            yield test, f"is in the folder for {changed}"
        elif mention.search(text):
            yield test, f"names {changed}"
        elif any(fnmatch(test, f"tests/{each}") for each in also):
            yield test, f"is listed for {changed}"


def choose(root: Path, base: str) -> dict[str, list[str]]:
    """Return the test files that belong to the change, with their reasons."""
    slow, chosen = slow_files(root), {}
    for changed in changed_files(root, base):
        for test, reason in tests_of(root, Path(changed), slow):
            chosen.setdefault(test, []).append(reason)
    return dict(sorted(chosen.items()))


def main(base: str = "main", *options: str, root: Path = ROOT) -> int:
    if not (chosen := choose(root, base)):
        print(f"No slow test belongs to the changes since {base}. BASE=COMMIT compares with another commit.")
        return 0
    for test, (reason, *more) in chosen.items():
        print(f"{test} {reason}" + (f" (+{len(more)})" if more else ""), flush=True)
    return subprocess.call([sys.executable, "-m", "pytest", "-m", "slow", *options, *chosen], cwd=root)


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
