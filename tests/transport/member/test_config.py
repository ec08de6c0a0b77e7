"""Election timing and snapshot interval of a member, and the values that it refuses."""

import pytest

from quorker import App
from quorker.cli import main
from quorker_core.errors import EXIT_USAGE, ConfigurationError
from quorker_jepsen_like.waiting import until
from quorker_transport.member.config import NodeConfig, Timing

app = App("shop")


@app.task
def keep(text):
    return len(text)


@pytest.mark.parametrize(
    ("settings", "refused"),
    [
        (
            {"election_timeout": 0.3},
            "0.3 s is unstable with profile default, .* replace the leader: give 0.4 to 2 s",
        ),
        (
            {"election_timeout": 2.5},
            "2.5 s is unstable with profile default, because workers .*: give 0.4 to 2 s",
        ),
        (
            {"election_timeout": 2, "profile": "fast"},
            "2 s is unstable with profile fast, .*: give 0.4 to 1 s",
        ),
        ({"election_timeout": float("nan")}, "nan s is unstable"),
        (
            {"snapshot_mib": 3},
            "3 MiB of log between snapshots would keep the member busy with snapshots: give 4 to 256",
        ),
        ({"snapshot_mib": 257}, "257 MiB .* busy with its log at each start: give 4 to 256"),
    ],
)
def test_settings_that_would_make_the_cluster_unstable_are_refused(tmp_path, settings, refused):
    with pytest.raises(ConfigurationError, match=refused):
        NodeConfig(data_dir=tmp_path, **settings).validate()


def test_heartbeats_follow_the_election_timeout(tmp_path):
    assert NodeConfig(data_dir=tmp_path, election_timeout=2).timing == Timing(2_000, 400, 10_000, 2_000)
    for profile, seconds in (("default", 1), ("fast", 0.4)):
        named = NodeConfig(data_dir=tmp_path, profile=profile)
        assert NodeConfig(data_dir=tmp_path, profile=profile, election_timeout=seconds).timing == named.timing


def test_snapshot_is_taken_after_the_configured_amount_of_log(tmp_path):
    """By default, the first snapshot would come after 16 MiB of log."""
    with app.node(tmp_path, workers=0, election_timeout=0.5, snapshot_mib=4):
        for _ in range(50):
            keep.enqueue("x" * 50_000)
        (first,) = (tmp_path / "snap").iterdir()  # the snapshot of the empty store
        for _ in range(50):
            keep.enqueue("x" * 50_000)
        until(lambda: max((tmp_path / "snap").iterdir()) != first)


def test_node_command_explains_an_unstable_election_timeout(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "quorker.toml").write_text('[node]\ncluster = "shop"\nelection_timeout = 30\n')
    assert main(["node", "--listen", "127.0.0.1:0"]) == EXIT_USAGE
    assert "an election timeout of 30 s is unstable" in capsys.readouterr().err
