"""Checks what is said about a run with `[cluster]`, without the code that says it.

The checks read only the file, the printed story and the public tables. If the ending says that the
work cannot go on, the run continues with its faults, and must then show no progress.
"""

import math
import re
from collections import Counter
from contextlib import contextmanager
from typing import NamedTuple
from unittest.mock import patch

from quorker_sim.cluster.cases.deployments.faults import RETRIES_AWAITED_MS
from quorker_sim.cluster.stories.facts import facts_of
from quorker_sim.cluster.stories.holders import ledger_of
from quorker_sim.deployment.ending import Ending
from quorker_sim.experiments.experiment import recorded_run
from quorker_sim.scenario_files.scenario import parse
from tests.sim.deployment.deploy_checks import of_deploy

ACCOUNTS_CHECKED = 4
CONTINUED_MS = 60_000
ENDLESS_MS = RETRIES_AWAITED_MS + 600_000  # Two of the longest leases, and all work, take less than the rest.
ALL_ENDED = ("all work has ended", "the work of the file has ended")
BEFORE_RETRY = "the story ends before the next retry"
SCHEDULED_TASK = "report"  # Its slots go on after any ending.
NO_MAJORITY = "no majority"
UNFINISHED = ("Scheduled", "Enqueued", "Processing", "Awaiting")
OUTCOMES = {"acknowledged": "ok", "failed": "failed", "with an unknown outcome": "unknown"}
UNITS_MS = {"ms": 1, "s": 1_000, "min": 60_000}


class End(NamedTuple):
    at_ms: float
    words: str


class Checked(NamedTuple):
    """Holds the words of the ending, what is wrong, and the story."""

    ending: str
    problems: list
    story: str


def checked(file):
    """Run a file, and check all that is said about the run."""
    with continuing() as ends, recorded_run(parse(file)) as result:
        story = result.tell()
    if result.violation:
        return Checked("", [f"alarm: {result.violation}"], story)
    (end,) = ends or [None]  # With `until`, the file says when the story ends.
    problems = [
        *(f"ending: {each}" for each in (of_ending(file, result, end) if end else ())),
        *(f"summary: {each}" for each in of_jobs(result, story)),
        *(f"summary: {each}" for each in of_calls(result, story)),
        *(f"account: {each}" for each in of_accounts(result)),
        *(f"deploy: {each}" for each in of_deploy(file, result)),
        *(f"partition: {each}" for each in of_zones(file, result)),
    ]
    return Checked(end.words if end else "until", problems, story)


# ---------------------------------------------------------------------- the ending


@contextmanager
def continuing():
    """Let one run continue with its faults, unless all work has ended. Yields a list of ends."""
    verdict = Ending.verdict
    ends = []

    def later_verdict(ending):
        now_ms = ending._world.run_ns() / 1e6
        if not ends and (words := verdict(ending)):
            ends.append(End(now_ms, words))
        if not ends and now_ms > ENDLESS_MS:
            raise AssertionError(f"the run has no ending after {ENDLESS_MS} ms")
        if ends and (
            ends[0].words.startswith((*ALL_ENDED, BEFORE_RETRY)) or now_ms > ends[0].at_ms + CONTINUED_MS
        ):
            return ends[0].words
        return ""

    with patch.object(Ending, "verdict", later_verdict):
        yield ends


def of_ending(file, result, end):
    if end.words.startswith(ALL_ENDED):
        yield from unfinished(file, result)
        return
    if end.words.startswith(BEFORE_RETRY):
        if not any(job["state"] == "Scheduled" and job["runs"] for job in result.jobs()):
            yield f"no job waits for a retry after “{end.words}”"
        return
    for at_ms, what in progress(result):
        if at_ms > end.at_ms:
            yield f"{what} at {at_ms:.0f} ms, after “{end.words}” at {end.at_ms:.0f} ms"
    if NO_MAJORITY in end.words and commits_after(result, end.at_ms):
        yield f"the members still commit after “{end.words}”"
    if not re.search(
        f"{NO_MAJORITY}|, and (no|it is cut off)|after that breach|its ordered key|its parent|a batch that|is paused|with (slow links|lossy links|a slow disk|a full disk)",
        end.words,
    ):
        yield f"“{end.words}” names no cause"


def progress(result):
    """Yield the time of each step of the work, and the step."""
    of_slots = {job["job"] for job in result.jobs() if job["task"] == SCHEDULED_TASK}
    for lease in (each for each in result.leases() if each["what"] not in of_slots):
        yield lease["from_ms"], f"{lease['story_what']} is granted"
    known = set()
    for row in result.table("config"):
        if row["text"] not in known:
            known.add(row["text"])
            yield row["at_ms"], f"the cluster {row['text']}"


def commits_after(result, at_ms):
    commits = result.table("commit")
    known = max((row["details"]["last"] for row in commits if row["at_ms"] <= at_ms), default=0)
    return any(row["details"]["last"] > known for row in commits)


def unfinished(file, result):
    """Yield the work that is left. An offered job that nobody fetches is no work."""
    offers = sum(op.get("times", 1) for op in file["ops"] if op["kind"] == "offer")
    left = [job for job in result.jobs() if job["state"] in UNFINISHED and job["task"] != SCHEDULED_TASK]
    if len(left) > offers:
        yield f"{len(left)} jobs are unfinished after “{ALL_ENDED[0]}”"


# ---------------------------------------------------------------------- the summary


def number_in(story, pattern):
    return sum(map(int, re.findall(pattern, story)))


def differences(told, counted):
    for name in sorted({*told, *counted}):
        if told.get(name, 0) != counted.get(name, 0):
            yield f"{name}: the story has {told.get(name, 0)}, and the tables have {counted.get(name, 0)}"


def of_jobs(result, story):
    """Compare with `leases()` where possible, because the summary itself comes from `jobs()`."""
    jobs = result.jobs()
    held = (lease["what"].removeprefix("the fetch of ") for lease in result.leases())
    runs = Counter(what for what in held if not what.startswith("lock "))
    yield from differences({job["job"]: job["runs"] for job in jobs}, runs)
    ends = re.sub(r"\(.*?\)", "", "".join(re.findall(r"^Of \d+ jobs?, (.*)", story, re.MULTILINE)))
    told = Counter()
    for count, state in re.findall(r"(\d+) (?:(?:is|are|was|were|still) )*(\w+)", ends):
        told[state.capitalize()] += int(count)
    yield from differences(told, Counter(job["state"] or "Without" for job in jobs))
    told = {
        "jobs": number_in(story, r"Of (\d+) jobs?, \d"),
        "repeated jobs": number_in(story, r"(\d+) jobs? ran (?:twice|more than once)"),
        "most runs": number_in(story, r"more than once, up to (\d+) times") or 2,
        "jobs without a start": number_in(story, r"(\d+) jobs? never started"),
    }
    counted = {
        "jobs": len(jobs),
        "repeated jobs": sum(count > 1 for count in runs.values()),
        "most runs": max([2, *runs.values()]),
        "jobs without a start": len(jobs) - len(runs),
    }
    yield from differences(told, counted)
    waits_ms = [max(0, job["wait_ms"] or 0) for job in jobs]
    if unstarted := re.search(r"\((job \w+), which never started\)", story):
        waits_ms.append(wait_in_vain(result, unstarted[1]))
    yield from of_longest(story, "for a first start", waits_ms)


def wait_in_vain(result, name):
    """Return how long a job that never started was due and stored, or its slot had come."""
    (job,) = (each for each in result.jobs() if each["story_job"] == name)
    stored_ms = ledger_of(result.story).created[job["job"]][0] / 1e6
    is_of_slot = job["task"] == SCHEDULED_TASK and job["call"] is None
    return end_of(result, job) - (job["due_ms"] if is_of_slot else max(job["due_ms"], stored_ms))


def end_of(result, job):
    return result.events[-1].at_ns / 1e6 if job["ended_ms"] is None else job["ended_ms"]


def of_accounts(result):
    """Compare the accounts of the first jobs, and of the worst, with the other tables."""
    jobs = {job["story_job"]: job for job in result.jobs()}
    for name in [*jobs][:ACCOUNTS_CHECKED] + [None] * bool(jobs):
        parts = result.account(name)
        yield from (f"{name}: {each}" for each in of_parts(result, jobs[parts[0]["story_job"]], parts))


def of_parts(result, job, parts):
    begins = [part["from_ms"] for part in parts]
    ends = [part["to_ms"] for part in parts]
    if begins[1:] != ends[:-1] or begins != sorted(begins) or ends[-1] != end_of(result, job):
        yield f"the parts do not add up: {parts}"
    if job["called_ms"] not in (None, begins[0]):
        yield f"the account begins at {begins[0]} ms, and not with the call"
    attempts = [part for part in parts if part["kind"] == "attempt"]
    holds = [lease for lease in result.leases() if lease["what"].endswith(job["job"])]
    for part in attempts:
        if not any(hold["from_ms"] <= part["to_ms"] and part["from_ms"] <= hold["to_ms"] for hold in holds):
            yield f"no worker holds the job in {part}"
    commits_ms = [each.at_ns / 1e6 for each in facts_of(result.story).committed]
    for part in (each for each in parts if "leader that can commit" in each["text"]):
        if any(part["from_ms"] < at_ms < part["to_ms"] for at_ms in commits_ms):
            yield f"the cluster commits in {part}"


def of_calls(result, story):
    calls = result.calls()
    totals = " ".join(re.findall(r"Clients made .*?: (.*)\.", story))
    told = {outcome: number_in(totals, rf"(\d+) {words}") for words, outcome in OUTCOMES.items()}
    told["skipped"] = number_in(story, r"(\d+) operations? (?:was|were) skipped")
    told["calls"] = number_in(story, r"Clients made (\d+)") + told["skipped"]
    yield from differences(told, {"calls": len(calls), **Counter(call["outcome"] for call in calls)})
    yield from of_longest(story, "for an answer", [call["wait_ms"] for call in calls])


def of_longest(story, what, waits_ms):
    found = re.findall(rf"The longest wait {what} was ([\d.]+) (\w+)", story)
    told_ms = max((float(number) * UNITS_MS[unit] for number, unit in found), default=0)
    longest_ms = max(filter(None, waits_ms), default=0)
    if not math.isclose(told_ms, longest_ms, rel_tol=0.01, abs_tol=0.001):
        yield f"the longest wait {what}: the story has {told_ms} ms, and the tables have {longest_ms} ms"


# ---------------------------------------------------------------------- zones


def to_ms(duration):
    number, unit = re.fullmatch(r"([\d.]+)(m?s)", duration).groups()
    return float(number) * UNITS_MS[unit]


def zones_of_members(file):
    """Return the zone of each member that the file ever has, by its lane."""
    zones = [*file["cluster"]["zones"]]
    for line in sorted(file["plan"], key=lambda line: to_ms(line["at"])):
        if line["kind"] == "add-member":
            zones.append(line.get("zone", zones[0]))
        elif line["kind"] == "replace-member":
            zones.append(zones[line["member"] - 1])
    return {f"n{number}": zone for number, zone in enumerate(zones, 1)}


def of_zones(file, result):
    """Yield a message between members that has crossed the border of a zone while it was cut."""
    lines = [line for line in file["plan"] if line["kind"] == "partition" and "zone" in line]
    if not lines:
        return
    zones = zones_of_members(file)
    sent = {row["number"]: row for row in result.table("send") if row["lane"] in zones}
    arrivals = [row for row in result.table("deliver") if row["lane"] in zones]
    messages = [(sent[row["details"]["sent"]], row) for row in arrivals if row["details"]["sent"] in sent]
    for line in lines:
        began_ms = to_ms(line["at"])
        ended_ms = began_ms + to_ms(line.get("for", "3600s"))
        for send, arrival in messages:
            ends = {zones[send["lane"]], zones[arrival["lane"]]}
            crosses = line["zone"] in ends and len(ends) == 2
            is_cut = crosses and line.get("from", "all") in ("all", "members", *ends)
            if is_cut and began_ms < send["at_ms"] and arrival["at_ms"] < ended_ms:
                yield f"{send['lane']} reaches {arrival['lane']} at {arrival['at_ms']:.0f} ms"
                break
