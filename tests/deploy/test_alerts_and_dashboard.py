"""Alert rules and the dashboard name only metrics, labels, commands and pages that exist.

`test_prometheus.py` runs them.
"""

import json
import re
from pathlib import Path

import pytest
import yaml

from quorker.telemetry import messaging, metrics
from quorker.telemetry.metrics import Metric
from quorker.telemetry.samples import ALARMS, CODES_WITH_SUBJECT
from quorker_core.member.findings import KINDS

ROOT = Path(__file__).parents[2]
METRICS = {
    each.name: each
    for module in (metrics, messaging)
    for each in vars(module).values()
    if isinstance(each, Metric)
}
OF_PROMETHEUS = {"job", "instance", "le"}  # labels that Prometheus adds
SELECTOR = re.compile(r"\b((?:quorker|messaging)_\w+)(?:\{(.*?)\})?")
GROUPING = re.compile(r"\b(?:by|on) \((.*?)\)")

ALERTS = [
    rule
    for group in yaml.safe_load((ROOT / "deploy/alerts.yml").read_text())["groups"]
    for rule in group["rules"]
]
DASHBOARD = json.loads((ROOT / "deploy/dashboard.json").read_text())
PANELS = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
QUERIES = [
    *((rule["alert"], rule["expr"], set(re.findall(r"\$labels\.(\w+)", str(rule)))) for rule in ALERTS),
    *(
        (panel["title"], target["expr"], set(re.findall(r"\{\{(\w+)", target["legendFormat"])))
        for panel in PANELS
        for target in panel["targets"]
    ),
]


def metric_of(series):
    """The metric that exports this series, which may be a part of a histogram."""
    return METRICS.get(series) or METRICS[re.sub(r"_(bucket|sum|count)$", "", series)]


def metrics_in(query):
    """Return each metric that the query reads, with its `label="value"` conditions."""
    return [(metric_of(series), matchers) for series, matchers in SELECTOR.findall(GROUPING.sub("", query))]


def codes_in(rule):
    return [code for codes in re.findall(r'code=~?"(.*?)"', rule["expr"]) for code in codes.split("|")]


def grouping_of(query):
    return {label for labels in GROUPING.findall(query) for label in re.findall(r"\w+", labels)}


@pytest.mark.parametrize(
    ("query", "in_text"), [each[1:] for each in QUERIES], ids=[name for name, *_ in QUERIES]
)
def test_query_uses_only_metrics_and_labels_that_are_exported(query, in_text):
    known = set(OF_PROMETHEUS)
    for metric, matchers in metrics_in(query):
        labels = {*metric.labels, *OF_PROMETHEUS}
        assert set(re.findall(r"(\w+)[=!]", matchers)) <= labels
        known |= labels
    known |= set(re.findall(r'label_replace\(.*?}, "(\w+)"', query))
    assert grouping_of(query) <= known
    # The part after "and" adds no label.
    assert in_text <= (grouping_of(query.partition(" and ")[0]) or known)


def test_unknown_metric_and_label_names_are_noticed():
    with pytest.raises(KeyError):
        metric_of("quorker_queue_waiting")
    with pytest.raises(AssertionError):
        test_query_uses_only_metrics_and_labels_that_are_exported('quorker_jobs{queue="mail"}', set())
    with pytest.raises(AssertionError):
        test_query_uses_only_metrics_and_labels_that_are_exported("sum by (queue) (quorker_jobs)", set())


def test_every_metric_appears_in_a_grafana_panel():
    queries = [target["expr"] for panel in PANELS for target in panel["targets"]]
    assert {metric.name for query in queries for metric, _ in metrics_in(query)} == METRICS.keys()


def test_panels_have_their_own_ids_and_positions():
    assert len({panel["id"] for panel in DASHBOARD["panels"]}) == len(DASHBOARD["panels"])
    taken = [
        (panel["gridPos"]["x"] + column, panel["gridPos"]["y"] + line)
        for panel in DASHBOARD["panels"]
        for column in range(panel["gridPos"]["w"])
        for line in range(panel["gridPos"]["h"])
    ]
    assert len(set(taken)) == len(taken)
    assert max(column for column, _ in taken) < 24


@pytest.mark.parametrize("rule", ALERTS, ids=lambda rule: rule["alert"])
def test_alert_says_what_to_do(rule):
    assert rule["labels"]["severity"] in ("warning", "critical")
    page, anchor = re.findall(r"See (docs/[\w/-]+\.md)#(.+)$", rule["annotations"]["runbook"])[0]
    headings = re.findall(r"^#+ (.*)$", (ROOT / page).read_text(), re.MULTILINE)
    anchors = set(codes_in(rule)) if anchor == "{{ $labels.code }}" else {anchor}
    assert anchors <= {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}
    minutes = {"1m": "minute", "5m": "5 minutes", "10m": "10 minutes", "1h": "hour"}
    assert minutes.get(rule.get("for"), "") in rule["annotations"]["summary"]


def test_alerts_use_the_health_findings_instead_of_thresholds_of_their_own():
    codes = {code for rule in ALERTS for code in codes_in(rule)}
    without_threshold = {"no_leader", "member_unreachable", *ALARMS.values()}
    assert codes | without_threshold == KINDS.keys()


def test_alerts_per_subject_use_exactly_the_findings_that_export_a_subject():
    rules = [rule for rule in ALERTS if "quorker_finding_subjects" in rule["expr"]]
    assert {code for rule in rules for code in codes_in(rule)} == set(CODES_WITH_SUBJECT)


@pytest.mark.parametrize(
    ("alert", "label"),
    [
        ("QuorkerQueueLate", "queue"),
        ("QuorkerQueuePaused", "queue"),
        ("QuorkerTaskKeepsFailing", "task"),
        ("QuorkerStoreFull", "limit"),
        ("QuorkerMemberBehind", "peer"),
        ("QuorkerClockOff", "peer"),
    ],
)
def test_alert_keeps_the_label_by_which_users_route_notifications(alert, label):
    assert label in grouping_of(next(rule["expr"] for rule in ALERTS if rule["alert"] == alert))


def test_each_alert_is_tested():
    tested = (ROOT / "deploy/alerts_test.yml").read_text()
    assert [rule["alert"] for rule in ALERTS if f"name: {rule['alert']}" not in tested] == []


def test_each_metric_with_a_documented_warning_sign_has_an_alert():
    """The warning signs are in the last column of the tables in docs/reference/metrics.md."""
    text = (ROOT / "docs/reference/metrics.md").read_text()
    rows = [line.split("|")[1:-1] for line in text.splitlines() if line.startswith("| `quorker_")]
    watched = {metric.name for rule in ALERTS for metric, _ in metrics_in(rule["expr"])}
    worrying = {name for names, *_, worry in rows if worry.strip() for name in re.findall(r"`(\w+)`", names)}
    assert worrying - {"quorker_raft_is_leader"} == watched
