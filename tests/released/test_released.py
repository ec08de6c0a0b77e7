"""Programs and data of released versions continue with this one."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

HERE = Path(__file__).parent
CHECKS_OF_0_1_0 = ("api.py", "check.py one", "check.py three")
CHECKS_OF_0_2_0 = (*CHECKS_OF_0_1_0, "check.py backup", "check.py recent")
CHECKS_OF_0_3_0 = (*CHECKS_OF_0_2_0, "check.py files")
CHECKS_OF_0_4_0 = ("api.py", "check.py one", "check.py backup", "check.py machine", "check.py files")
CHECKS = (
    *CHECKS_OF_0_1_0,
    *(f"0.2.0/{each}" for each in CHECKS_OF_0_2_0),
    *(f"0.3.0/{each}" for each in CHECKS_OF_0_3_0),
    *(f"0.4.0/{each}" for each in CHECKS_OF_0_4_0),
    *(f"0.5.0/{each}" for each in CHECKS_OF_0_4_0),
    *(f"0.6.0/{each}" for each in (*CHECKS_OF_0_4_0, "check.py outbox")),
    "0.7.0/api.py",
    *(f"0.7.0/check.py {run}" for run in ("one", "backup", "outbox", "files", "postgres")),
    "0.8.0/api.py",
    *(f"0.8.0/check.py {run}" for run in ("one", "backup", "files", "postgres")),
    "0.9.0/api.py",
    *(f"0.9.0/check.py {run}" for run in ("one", "backup", "files", "postgres")),
    "0.10.0/api.py",
    *(f"0.10.0/check.py {run}" for run in ("moved", "cluster", "files", "framework")),
)


def marked(command):
    """`one` makes the same comparisons as `three`, on the directory of a single member."""
    is_repeat = command.endswith(" one") and command.replace(" one", " three") in CHECKS
    return pytest.param(command, marks=[] if is_repeat else [pytest.mark.essential])


@pytest.mark.slow
@pytest.mark.parametrize("command", [marked(each) for each in CHECKS])
def test_released_version_continues(command, tmp_path):
    (tmp_path / "web_settings.py").write_text("SECRET_KEY = 'tests'")
    settings = {
        "DJANGO_SETTINGS_MODULE": "web_settings",
        "PYTHONPATH": str(tmp_path),
        "TMPDIR": str(tmp_path),
    }
    script, *shape = command.split()
    done = subprocess.run(
        [sys.executable, HERE / script, *shape],
        env={**os.environ, **settings},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
