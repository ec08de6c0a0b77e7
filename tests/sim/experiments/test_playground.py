"""The playground without a browser: sessions, links, scenarios and lessons, through the requests
that the page makes."""

import base64
import json
import re
import subprocess
import sys
import zlib
from itertools import pairwise, permutations
from pathlib import Path
from random import Random

import pytest

from quorker_sim import run
from quorker_sim.cluster.cases.broken_guarantees import guarantee_of
from quorker_sim.cluster.cases.oracle_names import LOSSES
from quorker_sim.commands.run import run as run_command
from quorker_sim.experiments.playground.controls import SENTENCES
from quorker_sim.experiments.playground.lessons import LESSONS
from quorker_sim.experiments.playground.page import WORK_MAX, PlaygroundPage
from quorker_sim.experiments.playground.session import Playground
from quorker_sim.scenario_files.scenario import parse
from quorker_sim.scenario_files.untested import misses
from quorker_sim.stories.events import EventKind
from quorker_sim.stories.story import line_of
from quorker_sim.verification.mutants.catalogue import MUTANTS
from quorker_sim.verification.mutants.mutant import planted
from tests.support.plain_words import assert_plain

pytestmark = pytest.mark.slow

PICTURE = ("members", "links", "messages", "jobs", "events", "now_ms")


def ask_once(page, *request):
    answer = json.loads(page.answer(json.dumps(request)))
    assert "error" not in answer, answer["error"]
    return answer["view"]


def ask(page, *request):
    """Make a request, and then catch up as the page does."""
    view = ask_once(page, *request)
    while view["goal_ms"] is not None:
        view = ask_once(page, "catch_up")
    return view


def picture(view):
    return {name: view[name] for name in PICTURE}


def told(playground):
    return playground.narration.lines()


def course(story, before_ms):
    """Return the events of a run. Fault events name a duration, which a session does not know
    yet."""
    events = [each for each in story.events if each.at_ns < before_ms * 1_000_000]
    return [line_of(each) for each in events if each.kind is not EventKind.FAULT]


def random_session(seed):
    """Presses any button, whether or not it is enabled."""
    draw, page = Random(seed), PlaygroundPage()
    members = (3, 5, 1)[seed % 3]
    ask(page, "start", seed, members)
    ask(page, "play", 9_000)
    for _ in range(16):
        verb = draw.choice([*SENTENCES, *6 * ["enqueue"], *3 * ["heal-all"]])
        ask(page, "act", verb, draw.randint(1, members), draw.randint(1, members))
        ask(page, "play", draw.choice([0, 17, 400, 1_500, 6_000]))
    return page


@pytest.mark.parametrize("seed", range(3))
def test_random_playground_session_keeps_the_guarantees_and_can_be_replayed(seed):
    page = random_session(seed)
    view, playground = ask(page, "play", 100), page.playground
    assert view["violation"] is None

    exported = run(parse(page.export()["text"]).case).check()
    assert course(exported.story, view["now_ms"]) == course(playground.story, view["now_ms"])
    assert picture(ask(PlaygroundPage(), "open_link", page.link())) == picture(view)

    for job in view["jobs"]:
        causes = [
            each
            for each in told(playground)
            if re.search(rf"job {job['name']} .*(must run|is enqueued) again", each)
        ]
        assert job["deliveries"] - 1 <= len(causes)
    assert not [each for each in told(playground) if re.search(r"\b[nc]\d|\d{5}|nemesis", each)]


def test_without_a_fault_each_job_succeeds_at_its_first_start():
    playground = Playground()
    for number in range(12):
        playground.enqueue(number % 3 + 1)
        playground.advance(1_000)
    playground.advance(15_000)
    assert [(job["state"], job["deliveries"]) for job in playground.view()["jobs"]] == 12 * [("Succeeded", 1)]


def test_lease_of_an_isolated_worker_expires_and_its_job_succeeds_elsewhere():
    playground = Playground()
    playground.advance(10_000)
    playground.enqueue(1)
    playground.enqueue(1)
    playground.advance(2_000)
    members = playground.view()["members"]
    holder = next(each["id"] for each in members if each["runs"] and each["role"] == "follower")
    playground.act("isolate", holder)
    leases = []
    for _ in range(3):
        playground.advance(1_500)
        leases += [job["lease_ms"] for job in playground.view()["jobs"] if job["worker"] == holder]
    assert leases[0] > leases[1] > leases[2] > 0
    playground.advance(16_000)
    assert [job["state"] for job in playground.view()["jobs"]] == ["Succeeded", "Succeeded"]
    assert any(each.startswith(f"The lease of worker {holder} has expired") for each in told(playground))


def test_faults_last_until_they_are_healed():
    page = PlaygroundPage()
    for request in (("kill", 1), ("freeze", 2), ("stall", 3), ("cut", 2, 3)):
        ask(page, "act", *request)
    view = ask(page, "play", 10_000)
    assert [each["role"] for each in view["members"]] == ["down", "frozen", "pre-candidate"]
    assert [link["can"] for link in view["links"]] == [["cut"], ["cut"], ["heal"]]
    ask(page, "act", "heal-all")
    view = ask(page, "play", 12_000)
    assert sorted(each["role"] for each in view["members"]) == ["follower", "follower", "leader"]
    assert "heal-all" not in view["members"][0]["can"]


def test_rewinding_keeps_later_actions_until_the_user_takes_a_new_action():
    page = PlaygroundPage()
    early = ask(page, "play", 6_000)
    ask(page, "play", 1_000)
    ask(page, "act", "kill", 2)
    late = ask(page, "play", 1_000)
    assert picture(ask(page, "seek", 6_000)) == picture(early)
    assert picture(ask(page, "seek", 8_000)) == picture(late)
    ask(page, "seek", 6_000)
    assert ask(page, "act", "enqueue", 1)["reached_ms"] == 6_000
    assert ask(page, "play", 2_000)["members"][1]["role"] != "down"


def test_step_button_stops_at_the_next_event_with_its_messages_in_flight():
    view = ask(PlaygroundPage(), "step")
    (event,) = view["events"]
    asking = next(each for each in view["members"] if each["role"] == "pre-candidate")
    assert event["text"].startswith(f"Member {asking['id']} hears no leader")
    assert [(each["from"], each["kind"]) for each in view["messages"]] == 2 * [(asking["id"], "vote")]


@pytest.mark.parametrize("way", ["rewind", "drop", "link", "forward", "lesson"])
def test_each_request_of_a_replay_does_little_work(way):
    page = PlaygroundPage()
    view = ask(page, "start_lesson", "lease", False) if way == "lesson" else ask(page, "play", 20_000)
    while way == "drop" and not view["messages"]:
        view = ask(page, "step")
    goal_ms = view["now_ms"] - (way in ("rewind", "lesson"))
    if way == "drop":
        request = ["drop", view["messages"][0]["number"]]
    else:
        request = ["open_link", page.link()] if way == "link" else ["seek", goal_ms]
    if way == "forward":
        ask(page, "seek", 0)
    view = ask_once(page, *request)
    counts = [0, len(page.playground.story.events)]
    while view["goal_ms"] is not None:
        assert view["goal_ms"] == goal_ms <= view["reached_ms"]
        view = ask_once(page, "catch_up")
        counts.append(len(page.playground.story.events))
    assert view["now_ms"] == goal_ms
    assert len(counts) > 4
    assert max(after - before for before, after in pairwise(counts)) < 1.5 * WORK_MAX


def test_visitor_can_choose_another_time_but_cannot_act_during_a_replay():
    page = PlaygroundPage()
    early = ask(page, "play", 9_000)
    ask(page, "play", 6_000)
    behind, link = ask_once(page, "seek", 14_000), page.link()
    for request in (["act", "kill", 1], ["play", 1_000], ["step"]):
        assert ask_once(page, *request) == behind
    assert picture(ask(page, "seek", 9_000)) == picture(early)
    assert ask(page, "open_link", link)["now_ms"] == 14_000


def test_dropped_message_never_arrives_and_the_others_do():
    page = PlaygroundPage()
    first, second = ask(page, "step")["messages"]
    view = ask(page, "drop", first["number"])
    assert {each["to"]: each["is_lost"] for each in view["messages"]} == {
        first["to"]: True,
        second["to"]: False,
    }
    assert picture(ask(page, "drop", 10**6)) == picture(view)

    view = ask(page, "play", 500)
    states = {member["id"]: member["state"] for member in view["members"]}
    replies = [each["from"] for each in view["messages"] if each["kind"] == "vote reply"]
    assert replies == [second["to"]]
    assert states[first["to"]].startswith("Has not voted")
    assert not [each for each in told(page.playground) if "are lost for" in each]
    assert picture(ask(PlaygroundPage(), "open_link", page.link())) == picture(view)
    exported = run(parse(page.export()["text"]).case).check()
    assert course(exported.story, view["now_ms"]) == course(page.playground.story, view["now_ms"])


def test_logs_of_the_members_are_displayed_aligned_by_index():
    playground = Playground()
    playground.advance(9_000)
    playground.act("freeze", 1)
    playground.advance(20_000)
    view = playground.view()
    for member, host in zip(view["members"], playground.cluster.nodes.values(), strict=True):
        terms = [cell and cell["term"] for cell in member["log"]]
        assert terms == [host.raft.log.term_at(view["first_index"] + column) for column in range(len(terms))]
    assert view["members"][0]["log"][-1] is None


def test_running_jobs_are_shown_however_many_wait_and_an_export_gives_all_their_time():
    page = PlaygroundPage()
    ask(page, "play", 9_000)
    for _ in range(50):
        page.act("enqueue", 1)
    view = ask(page, "play", 4_000)
    running = {text.split()[1][:-1] for member in view["members"] for text in member["runs"]}
    assert running
    assert running <= {job["name"] for job in view["jobs"] if "lease_ms" in job}
    assert len(view["jobs"]) + view["jobs_left_out"] == 50

    export = page.export()
    scenario = parse(export["text"])
    assert export["command"] == "quorker sim replay playground.toml"
    assert misses(scenario, [run(scenario.case).check().report]) == []


# ---------------------------------------------------------------------- scenarios and links


@pytest.mark.parametrize("name", ["figure-8", "job-kills-its-worker", "member-replaced"])
def test_scenario_takes_the_same_course_as_in_the_simulator(name):
    page = PlaygroundPage()
    view = ask(page, "start_shipped", name)
    while not view["is_over"]:
        view = ask(page, "play", 5_000)
    assert view["violation"] is None
    assert course(page.playground.story, view["now_ms"]) == course(run(name).story, view["now_ms"])


def link_of(data):
    return base64.urlsafe_b64encode(zlib.compress(json.dumps(data).encode())).decode()


@pytest.mark.parametrize(
    ("request_", "complaint"),
    [
        (["open_link", "nonsense"], "This link is damaged"),
        (["open_link", link_of([[1, 3, "", ""], [[0, "explode", 1, 0]], 5])], "This link is damaged"),
        (["open_link", link_of([[1, "3", "", ""], [], 5])], "This link is damaged"),
        (["open_link", link_of([[1, 3, "moth", ""], [], 5])], "no mutant 'moth'"),
        (["start", -1, 3], "seed: -1 must be from 0"),
        (["start_lesson", "latin"], "no lesson 'latin'"),
        (["start_scenario", ""], "is empty"),
        (["start_scenario", "votres = 3"], "unknown key 'votres'"),
        (["start_scenario", "real = true\n[jobs]"], "use `quorker sim run`"),
        (
            ["start_scenario", 'real = true\ntiming = "fast"\nrestores = true\n[jobs]'],
            "this file: scenario.restores",
        ),
    ],
)
def test_bad_input_is_explained_and_keeps_the_session(request_, complaint):
    page = PlaygroundPage()
    before = ask(page, "play", 100)
    answer = json.loads(page.answer(json.dumps(request_)))
    assert complaint in answer["error"]
    assert answer["view"] == before


@pytest.mark.slow
def test_every_scenario_of_the_menu_starts():
    page = PlaygroundPage()
    names = page.menu()["scenarios"]
    assert "partition-leader" in names
    for name in names:
        page.start_shipped(name)


def test_file_for_the_stack_engine_keeps_its_timing_and_shows_its_warnings():
    page, text = PlaygroundPage(), 'timing = "default"\nchaos = "6m"\njobs = { ttl = "7s" }'
    twins, length = ask(page, "start_scenario", f"real = true\n{text}")["notes"]
    assert "stand-ins" in twins
    assert "first 300 s" in length
    assert page.playground.case == parse(text).case
    assert ask(page, "start")["notes"] == []


def test_playground_imports_only_packages_that_its_web_page_loads():
    script = """
import importlib.util, runpy, sys
sys.modules["quorker"] = importlib.util.module_from_spec(importlib.util.find_spec("quorker"))  # empty, as on the page
known = {*sys.modules, *runpy.run_path(sys.argv[1])["PACKAGES"], *sys.stdlib_module_names}
from quorker_sim.experiments.playground.page import PlaygroundPage
PlaygroundPage().start_lesson("lease", False)
PlaygroundPage().start_scenario('real = true\\ntiming = "default"\\n[jobs]')
depth = lambda name: 2 if name.startswith("quorker.") else 1
print(*{".".join(name.split(".")[: depth(name)]) for name in sys.modules} - known, end="")
"""
    builder = Path(__file__).parents[3] / "docs/make_playground.py"
    found = subprocess.run(
        [sys.executable, "-c", script, builder], capture_output=True, text=True, check=True
    )
    assert [name for name in found.stdout.split() if "cython" not in name and name[0] != "_"] == []


# ---------------------------------------------------------------------- lessons

ENDINGS = {
    "election": ("Member {second} would not vote for member {first}.", "leader completeness", "Lost"),
    "partition": ("Job A has succeeded.", "leader completeness", "Lost"),
    "lease": ("The store refuses the result of job B: token 2 is out of date.", "fenced [T4]", "Succeeded"),
    "clock": ("Job A has succeeded.", "leases last [T2]", "Enqueued"),
    "power-cut": ("Job A has succeeded.", "leader completeness", "Lost"),
}


def play_to_the_end(page):
    view = page.view()
    for _ in range(view["lesson"]["steps"] - view["lesson"]["position"]):
        assert view["is_waiting"]
        assert ask(page, "play", 1_000)["now_ms"] == view["now_ms"]
        ask(page, "next_step")
        view = ask(page, "play", 30_000)
        if view["lesson"]["outcome"]:
            break
    return view


@pytest.mark.parametrize("name", LESSONS)
def test_lesson_keeps_the_guarantees_with_its_safeguard_on(name):
    page = PlaygroundPage()
    ask(page, "start_lesson", name)
    view = play_to_the_end(page)
    assert (view["lesson"]["outcome"], view["violation"]) == ("held", None)
    assert ENDINGS[name][0].format_map(page.guide.cast) in told(page.playground)
    assert len(page.playground.actions) == sum(len(step.actions) for step in LESSONS[name].steps)
    assert view["jobs"][-1]["deliveries"] == (2 if name in ("lease", "power-cut") else 1)
    assert ask(page, "play", 1_000)["now_ms"] > view["now_ms"]


@pytest.mark.parametrize("name", LESSONS)
def test_lesson_without_its_safeguard_breaks_a_guarantee_and_so_does_its_exported_scenario(name):
    page = PlaygroundPage()
    view = ask(page, "start_lesson", name, False)
    assert (view["lesson"]["position"], view["violation"]) == (LESSONS[name].decisive, None)
    view = play_to_the_end(page)
    _, oracle, state = ENDINGS[name]
    assert (view["lesson"]["outcome"], view["jobs"][-1]["state"]) == ("broken", state)
    assert page.playground.violation.oracle == oracle
    assert guarantee_of(oracle)
    assert view["violation"].startswith("This guarantee is broken")
    assert told(page.playground)[-2] == LOSSES[oracle]
    assert_plain("\n".join(told(page.playground)))
    assert page.export()["command"].endswith(f"--mutant {LESSONS[name].mutant}")
    exported = parse(page.export()["text"])
    assert (exported.expect.mutant, exported.expect.names(oracle)) == (LESSONS[name].mutant, True)
    with planted(MUTANTS[LESSONS[name].mutant]):
        assert run(exported.case).violation.oracle == oracle


def test_file_alone_keeps_its_safeguard_off_in_the_playground_and_names_it_in_a_command(tmp_path, capsys):
    page = PlaygroundPage()
    ask(page, "start_lesson", "clock", False)
    mutant = LESSONS["clock"].mutant
    assert f"--mutant {mutant}" in parse(page.export()["text"]).description  # before anything has broken
    broken = play_to_the_end(page)
    file = tmp_path / "playground.toml"
    file.write_text(page.export()["text"])
    assert run_command(str(file)) == 0
    assert capsys.readouterr().out.endswith(f"it breaks T2. To see that, add --mutant {mutant}.\n")
    ask(page, "start_scenario", file.read_text())
    assert ask(page, "seek", broken["now_ms"] + 1_000)["violation"] == broken["violation"]


def test_lesson_can_be_rewound_and_a_user_action_ends_its_guided_mode():
    page = PlaygroundPage()
    ask(page, "start_lesson", "clock")
    end = play_to_the_end(page)
    assert ask(page, "seek", 1_000)["lesson"]["position"] == 0
    ask(page, "play", 30_000)
    assert picture(play_to_the_end(page)) == picture(end)
    assert not ask(page, "act", "kill", 1)["lesson"]["is_guided"]


def test_rewind_to_before_a_stray_action_returns_to_the_lesson():
    page = PlaygroundPage()
    waiting = ask(page, "start_lesson", "clock", True, 2)
    assert waiting["lesson"]["member"] == page.guide.cast["leader"] != 1
    ask(page, "act", "clock-ahead", 1)
    ask(page, "play", 500)
    assert not ask(page, "seek", waiting["now_ms"])["lesson"]["is_guided"]
    assert ask(page, "seek", waiting["now_ms"] - 500)["lesson"]["is_guided"]
    resumed = ask(page, "play", 30_000)
    assert (picture(resumed), resumed["lesson"]) == (picture(waiting), waiting["lesson"])


def test_text_of_a_step_stays_the_same_while_it_runs_and_after_a_rewind():
    page = PlaygroundPage()
    text = ask(page, "start_lesson", "lease", True, 2)["lesson"]["text"]
    view = ask(page, "next_step")
    while view["lesson"]["position"] == 2:
        assert view["lesson"]["text"] == text
        view = ask(page, "step")
    assert view["jobs"][0]["worker"] != view["jobs"][1]["worker"]
    assert ask(page, "seek", view["now_ms"] - 1_000)["lesson"]["text"] == text


@pytest.mark.parametrize(("is_isolated", "state"), [(True, "Abandoned"), (False, "Processing")])
def test_job_whose_caller_dies_is_abandoned_unless_a_leader_commits_it(is_isolated, state):
    playground = Playground()
    playground.advance(10_000)
    if is_isolated:
        playground.act("isolate", 1)
    playground.enqueue(1)
    playground.advance(500)
    for verb in ("kill", "restart", "kill"):
        playground.act(verb, 1)
    playground.advance(3_000)
    assert sum("The caller of job A dies without an answer" in each for each in told(playground)) == 1
    assert playground.view()["jobs"][0]["state"] == state


def marks_of_a(view):
    cells = [cell for member in view["members"] for cell in member["log"] if cell and cell["mark"] == "A"]
    return [(cell["is_committed"], cell["is_known"]) for cell in cells]


def test_power_cut_leaves_an_entry_committed_although_no_member_knows_it():
    view = ask(PlaygroundPage(), "start_lesson", "power-cut", True, 3)
    assert marks_of_a(view) == 3 * [(True, False)]
    assert view["jobs"][0]["is_lease_paused"]


def test_entry_of_an_isolated_leader_is_not_committed_although_another_with_its_index_is():
    assert marks_of_a(ask(PlaygroundPage(), "start_lesson", "partition", True, 3)) == [(False, False)]


def test_table_shows_the_worker_and_the_token_whose_result_was_accepted():
    page = PlaygroundPage()
    job = ask(page, "start_lesson", "lease", False, 5)["jobs"][-1]
    assert (job["state"], job["worker"], job["token"]) == ("Succeeded", page.guide.cast["holder"], 2)


def play_by_hand(page, *actions):
    for action in actions:
        verb, *names = action.split()
        view = ask(page, "act", verb, *(page.guide.cast[name] for name in names))
        assert view["lesson"]["is_guided"], action
    return view


@pytest.mark.parametrize("name", LESSONS)
@pytest.mark.parametrize("order", [1, -1])
def test_doing_what_a_lesson_says_by_hand_takes_the_course_of_its_buttons(name, order):
    page = PlaygroundPage()
    ask(page, "start_lesson", name)
    for step in LESSONS[name].steps:
        view = play_by_hand(page, *step.actions[::order]) if step.actions else ask(page, "next_step")
        assert view["lesson"]["is_running"]
        view = ask(page, "play", 30_000)
    assert view["lesson"]["outcome"] == "held"
    assert picture(view) == picture(ask(PlaygroundPage(), "start_lesson", name, True, 99))


@pytest.mark.parametrize(
    "actions", [*permutations(["cut leader first", "cut second leader", "enqueue first"], 2)]
)
def test_button_completes_a_step_that_was_begun_by_hand(actions):
    page = PlaygroundPage()
    ask(page, "start_lesson", "partition", True, 1)
    assert play_by_hand(page, *actions)["is_waiting"]
    ask(page, "next_step")
    expected = ask(PlaygroundPage(), "start_lesson", "partition", True, 2)
    assert picture(ask(page, "play", 30_000)) == picture(expected)


def test_action_that_a_waiting_step_does_not_ask_for_ends_the_lesson():
    page = PlaygroundPage()
    ask(page, "start_lesson", "election", True, 1)
    play_by_hand(page, "enqueue leader")
    assert not ask(page, "act", "enqueue", 1)["lesson"]["is_guided"]
    assert page.bookmark()["address"] == f"#session={page.link()}"
