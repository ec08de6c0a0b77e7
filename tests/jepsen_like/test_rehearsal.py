"""The rehearsal leaves nothing out, notices when it does, and passes in its short form."""

import subprocess
import sys
from pathlib import Path

import pytest

from quorker_jepsen_like.rehearsal import commands, routes
from quorker_jepsen_like.rehearsal.cluster import SecuredCluster
from quorker_jepsen_like.rehearsal.inventory import PROCEDURES, left_out_in_source
from quorker_jepsen_like.rehearsal.manual import read_manual, sections_of

ROOT = Path(__file__).resolve().parents[2]
MANUAL = read_manual(ROOT / "docs")
PAGE = """
# Title

## A `lost` disk: what now?

Run `quorker member
ls`, not `--force`.

```console
$ quorker node &
node 1 is up
$ kill %1
```

```
# first
quorker wal DIRECTORY   # of a stopped member
warning: run `quorker doctor`
```

```python
quorker = 1
```

## Only text

Wait.
"""


def test_every_section_printed_command_command_and_route_has_a_procedure():
    """The docstring of the package `rehearsal` says how to add what is missing."""
    assert left_out_in_source(MANUAL) == []


@pytest.mark.parametrize(
    ("section", "printed", "problem"),
    [
        ("runbook.md#new", [], "no procedure has the section runbook.md#new"),
        ("runbook.md#overloaded", ["quorker rest"], "runbook.md#overloaded prints commands"),
        ("runbook.md#key_held", [*MANUAL["runbook.md#key_held"], "quorker new"], "leaves out `quorker new`"),
        ("runbook.md#key_held", [], "must print one command that begins with 'quorker job show'"),
    ],
)
def test_a_change_of_the_manual_is_noticed(section, printed, problem):
    assert problem in "\n".join(left_out_in_source({**MANUAL, section: printed}))


def test_a_command_or_route_without_a_procedure_is_noticed():
    fewer = [each for each in PROCEDURES if each not in (commands.rule_commands, routes.probes)]
    found = set(left_out_in_source(MANUAL, fewer))
    assert {"no procedure calls quorker tenant reset", "no procedure calls GET /metrics"} <= found


def test_commands_are_read_from_blocks_sessions_and_sentences():
    assert sections_of(PAGE) == {
        "a-lost-disk-what-now": ["quorker member ls", "quorker node &", "quorker wal DIRECTORY"],
        "only-text": [],
    }


def test_printed_addresses_become_those_of_the_cluster_or_are_refused(tmp_path):
    cluster = SecuredCluster(tmp_path)
    line = cluster.localized("--listen 10.0.0.4:7701 --join 127.0.0.1:7702")
    assert line == f"--listen {cluster.hosts[4]} --join {cluster.addresses[2]}"
    with pytest.raises(ValueError, match="no host"):
        cluster.localized("--address jobs.invalid:7701")


@pytest.mark.slow
@pytest.mark.timeout(1800)
@pytest.mark.linux  # the hosts are several addresses of the loopback network
def test_short_rehearsal_passes():
    command = [sys.executable, "-m", "quorker_jepsen_like.rehearsal.run", "--short"]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
