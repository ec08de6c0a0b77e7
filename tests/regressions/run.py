"""`make fails-on-release`: runs the tests of `symptoms.toml` with 0.1.0 in place of this version.

Exit code 0: each test failed with its symptom. Arguments select tests by a part of their id.
"""

import os
import re
import signal
import subprocess
import sys
import time
import tomllib
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

from quorker_jepsen_like.released import python_with

HERE = Path(__file__).parent
WHEEL = HERE.parent / "released/quorker-0.1.0-py3-none-any.whl"
# The lowest versions that the release declares.
LOWEST = "trio==0.27", "msgpack==1.1", "cronsim==2.6", "cyclopts==4", "msgspec==0.19"
OPTIONS = "-vv", "--tb=short", "-p", "no:quorker", "-p", "no:cacheprovider", "-o", "junit_logging=system-err"
PATIENCE_SECONDS = 150


def run_on_release(test, report, *paths):
    with subprocess.Popen(
        [python_with(WHEEL), "-m", "pytest", *OPTIONS, f"--junitxml={report}", f"tests/{test}"],
        cwd=HERE.parents[1],
        env={**os.environ, "PYTHONPATH": os.pathsep.join([str(HERE / "names"), *paths])},
        stdout=subprocess.DEVNULL,
        start_new_session=True,
    ) as pytest:
        try:
            with suppress(subprocess.TimeoutExpired):
                pytest.wait(PATIENCE_SECONDS)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(pytest.pid, signal.SIGKILL)  # 0.1.0 leaves processes that hang


def outcome(test, *, lowest=False):
    """How the test ended, and its traceback with what it wrote to standard error."""
    with TemporaryDirectory() as folder:
        if lowest:
            install = sys.executable, "-m", "pip", "install", "--quiet", "--no-warn-conflicts"
            subprocess.run([*install, "--target", folder, *LOWEST], check=True)
        report = Path(folder, "report.xml")
        run_on_release(test, report, folder)
        cases = ElementTree.parse(report).findall(".//testcase") if report.exists() else []
    if len(cases) != 1:
        return f"{len(cases)} tests ended", ""
    endings = [each.tag for each in cases[0] if each.tag != "system-err"]
    return endings[0] if endings else "passed", "\n".join(cases[0].itertext())


def shows(test, symptom, *, lowest):
    start = time.monotonic()
    ending, text = outcome(test, lowest=lowest)
    found = re.search(symptom, text) if ending == "failure" else None
    said = found[0] if found else f"WRONG, expected {symptom!r}: {ending}\n{text[-3000:]}"
    print(f"  {test} ({time.monotonic() - start:.0f} s)", *said.splitlines(), sep="\n      ", flush=True)
    return found is not None


def main(words):
    shown = []
    for fault, tests in tomllib.loads((HERE / "symptoms.toml").read_text()).items():
        if chosen := [test for test in tests if not words or any(word in test for word in words)]:
            print(fault)
            shown += [shows(test, tests[test], lowest=fault == "lowest_versions") for test in chosen]
    print(f"{sum(shown)} of {len(shown)} tests fail on 0.1.0 with their symptom")
    return int(not shown or not all(shown))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
