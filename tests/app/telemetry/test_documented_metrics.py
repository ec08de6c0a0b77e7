"""docs/reference/metrics.md has each metric, with its labels."""

import re
from pathlib import Path

import pytest

from quorker.telemetry import messaging, metrics
from quorker.telemetry.metrics import Metric

EVERY_METRIC = [
    each for module in (metrics, messaging) for each in vars(module).values() if isinstance(each, Metric)
]
SAME_FOR_ALL = {"messaging_system", "messaging_operation_name"}
ROWS = [
    [set(re.findall(r"`(\w+)`", cell)) for cell in line.split("|")[1:3]]
    for line in (Path(__file__).parents[3] / "docs/reference/metrics.md").read_text().splitlines()
    if line.startswith(("| `quorker_", "| `messaging_"))
]


@pytest.mark.parametrize("metric", EVERY_METRIC, ids=lambda metric: metric.name)
def test_metric_is_documented_with_its_labels(metric: Metric) -> None:
    assert [labels for names, labels in ROWS if metric.name in names] == [set(metric.labels) - SAME_FOR_ALL]


def test_documented_metrics_exist() -> None:
    assert set().union(*(names for names, _ in ROWS)) == {metric.name for metric in EVERY_METRIC}
