"""A story of a deployment says only what is true, and names what its run could not check."""

from quorker_sim import run
from quorker_sim.real.forecast.run import ForecastCluster
from quorker_sim.world.text import fill, lane


def test_verdict_names_what_was_not_checked(monkeypatch):
    file = {"cluster": {"workers": 0}, "ops": [{"at": "1s", "kind": "write"}]}
    assert run(file).tell().endswith("\nEvery guarantee held.")
    start = ForecastCluster.run

    def run_without_a_check(cluster):
        cluster.site.leave_unchecked("T3", fill("{} has a slow clock", lane("n2")))
        cluster.site.leave_unchecked("T3", "of a later reason")
        start(cluster)

    monkeypatch.setattr(ForecastCluster, "run", run_without_a_check)
    assert run(file).tell().splitlines()[-3:] == [
        "Every guarantee held that this run could check.",
        "Not checked:",
        "  T3, because member 2 has a slow clock.",
    ]
