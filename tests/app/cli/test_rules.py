"""`quorker tenant` and `quorker limit` on a real member."""

import json
import shlex

import pytest

from quorker.cli import main


@pytest.mark.slow
def test_tenant_and_limit_rules_can_be_set_listed_and_reset(app, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("quorker.cli.enqueueing.SERVED_PAUSES", ())

    def run(line, code=0):
        ended = main([*shlex.split(line), "--address", node.address])
        printed = capsys.readouterr()
        assert ended == code, printed
        return printed

    with app.node(tmp_path, profile="fast", workers=0) as node:
        assert (
            run("tenant set acme --weight 3 --waiting-max 1").out == "tenant acme: weight=3, waiting_max=1\n"
        )
        job_id = run("job enqueue export --tenant acme --ordered 7").out.split()[0]
        assert "over_quota" in run("job enqueue export --tenant acme", 1).err
        assert ["tenant", "acme"] in [line.split() for line in run(f"job show {job_id}").out.splitlines()]
        assert run("tenant ls").out.splitlines()[-1].split()[:3] == ["acme", "1", "0"]
        assert "weight       3" in run("tenant show acme").out
        assert "removed" in run("tenant reset acme").out

        assert run("limit pause export").err == ""
        assert run("limit ls").out.split()[-4:] == ["export/7", "0", "1", "paused"]
        assert "no job" in run("limit set exprot --rate 10/m --burst 2").err
        assert run("limit rules").out.split()[-5:-1] == ["exprot", "-", "10/m", "2"]
        assert "with a rate" in run("limit set export --burst 2", 2).err
        assert json.loads(run("limit reset exprot -o json").out) == {"id": "exprot", "changed": True}

        for number in (1, 2):
            printed = run(f"job enqueue index {number} --unique doc --debounce 1h --debounce-at-most 1d")
        assert "new arguments" in printed.err
        assert [job.args for job in app.monitoring.jobs(task="index")] == [(2,)]
        assert run("job cancel --tenant acme --yes").out == "cancelled 1 job\n"
