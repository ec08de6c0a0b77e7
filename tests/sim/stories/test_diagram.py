"""The diagram page contains the whole story, with the right spans, and runs in a browser."""

import json
import re
import shutil
import subprocess
from html.parser import HTMLParser
from pathlib import Path
from typing import Any

import pytest

from quorker_core.raft.state import RaftState
from quorker_sim import run
from quorker_sim.cases.case import Case
from quorker_sim.cases.faults import Fault, FaultKind, Point, Target, Trap
from quorker_sim.cluster.cases.subjects import BareRaft
from quorker_sim.cluster.cases.variants import at_level
from quorker_sim.runner.any_case import run_case
from quorker_sim.stories.diagram import SCRIPTS, content_of, lanes_of, page_of
from quorker_sim.stories.events import NEMESIS, EventKind
from quorker_sim.stories.spans import StorySpan, spans_of
from quorker_sim.stories.story import Story
from quorker_sim.workloads.profiles import LONG_JOBS, expand
from quorker_sim.world.units import MS

NODE = shutil.which("node")
BROWSER = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")


class Page(HTMLParser):
    """The text of each script, and what the page would load."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.scripts: list[str] = []
        self.references: list[str] = []
        self._inside = False
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self._inside = tag == "script"
        self.references += [f"{name}={value}" for name, value in attrs if name in ("src", "href")]

    def handle_endtag(self, tag: str) -> None:
        self._inside = False

    def handle_data(self, data: str) -> None:
        if self._inside:
            self.scripts.append(data)


def story_in(page: str) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(Page(page).scripts[0])
    return found


@pytest.fixture(scope="module")
def jobs() -> Story:
    story = Story()
    run_case(at_level(expand(11, LONG_JOBS), 3), story=story)  # a new level must not move its events
    return story


@pytest.fixture
def broken(monkeypatch: pytest.MonkeyPatch) -> Story:
    monkeypatch.setattr(RaftState, "hold", RaftState.send)
    story = Story()
    assert run_case(expand(3), story=story).violation is not None
    return story


# ---------------------------------------------------------------------- spans


def spans_named(story: Story, kind: str, lane: str = "") -> list[StorySpan]:
    return [span for span in spans_of(story) if span.kind == kind and lane in ("", span.lane)]


def at(story: Story, at_ns: int) -> Story:
    story.now = lambda: at_ns
    return story


def test_diagram_shows_the_role_and_term_of_a_member_over_time_and_its_downtime() -> None:
    story = Story()
    at(story, 0).recovered(1, "starts", 3, 5)
    at(story, 10).observe(1, 4, 5)
    at(story, 10).add("n1", EventKind.ROLE, "becomes leader in term 4", role="leader", term=4)
    at(story, 30).crashed("n1", "crashes")
    at(story, 45).recovered(1, "starts", 4, 5)
    at(story, 60).add("n1", EventKind.NOTE, "the end")
    lives = [(span.from_ns, span.to_ns, span.text, span.term) for span in spans_named(story, "life")]
    assert lives == [
        (0, 10, "follower", 3),
        (10, 10, "follower", 4),
        (10, 30, "leader", 4),
        (45, 60, "follower", 4),
    ]
    assert [(span.from_ns, span.to_ns) for span in spans_named(story, "down")] == [(30, 45)]


def test_write_is_drawn_until_it_is_durable_or_its_process_dies() -> None:
    story = Story()
    at(story, 0).persist(1, 7, "write 7")
    at(story, 5).durable(1, 7)
    at(story, 6).persist(1, 8, "write 8")
    at(story, 9).crashed("n1", "crashes")
    assert [(span.lane, span.from_ns, span.to_ns) for span in spans_named(story, "write")] == [
        ("d1", 0, 5),
        ("d1", 6, 9),
    ]


def test_leases_and_locks_that_are_still_held_last_to_the_end_of_the_diagram() -> None:
    story = Story()
    at(story, 1).add("c1", EventKind.HOLD, "holds", what="lock a", token=4)
    at(story, 2).add("c1", EventKind.HOLD, "holds", what="lock b", token=5)
    at(story, 3).add("c1", EventKind.LET_GO, "lets go", what="lock a", token=4)
    at(story, 8).add("c1", EventKind.NOTE, "the end")
    held = [(span.text, span.from_ns, span.to_ns) for span in spans_named(story, "hold")]
    assert held == [("lock a by 4", 1, 3), ("lock b by 5", 2, 8)]


def test_faults_are_drawn_from_their_start_to_their_end() -> None:
    plan = (
        Fault(100 * MS, FaultKind.ISOLATE, 50 * MS, Target.ANY, 1),
        Fault(200 * MS, FaultKind.CRASH, 30 * MS, Target.ANY, 2),
        Fault(300 * MS, FaultKind.PAUSE, 10_000 * MS, Target.ANY, 1),
    )
    story = Story()
    run_case(Case(BareRaft(), 7, plan=plan, chaos_ns=400 * MS), story=story)
    faults = [(span.from_ns // MS, span.to_ns // MS, span.lane) for span in spans_named(story, "fault")]
    assert faults == [(100, 150, NEMESIS), (200, 230, NEMESIS), (300, 400, NEMESIS)]
    (frozen,) = spans_named(story, "frozen")
    assert (frozen.lane, frozen.from_ns // MS, frozen.to_ns // MS) == ("n1", 300, 400)


def test_fault_ends_in_time_in_a_run_that_breaks_a_guarantee() -> None:
    """Such a run has no event for the end of its faults."""
    plan = (
        Fault(20 * MS, FaultKind.PAUSE, 1 * MS, Target.ANY, 1),
        Fault(30 * MS, FaultKind.CRASH, 2 * MS, Target.ANY, 2),
        Fault(50 * MS, FaultKind.ISOLATE, 900 * MS, Target.ANY, 3),
    )
    story = Story()
    report = run_case(
        Case(BareRaft(), 7, plan=plan, traps=(Trap(Point.VOTED, 1, 4 * MS),), events_max=60), story=story
    )
    assert report.violation is not None
    times = [span.to_ns - span.from_ns for span in spans_named(story, "fault")]
    assert times == [1 * MS, 2 * MS, story.events[-1].at_ns - 50 * MS, 4 * MS]


def test_member_that_never_restarts_is_drawn_as_down_until_the_end() -> None:
    story = Story()
    run_case(Case(BareRaft(dead_in_calm=1), 7), story=story)
    (away,) = spans_named(story, "fault")
    assert (" stays " in away.text, away.to_ns) == (True, story.events[-1].at_ns)


@pytest.mark.slow
def test_every_time_span_in_the_diagram_ends_no_earlier_than_it_begins(jobs: Story) -> None:
    spans = spans_of(jobs)
    assert {span.kind for span in spans} >= {"life", "write", "hold", "fault", "down", "frozen"}
    for span in spans:
        assert 0 <= span.from_ns <= span.to_ns
        assert jobs[span.number].at_ns == span.from_ns


# ---------------------------------------------------------------------- content


@pytest.mark.slow
def test_page_contains_every_event_of_the_run(jobs: Story) -> None:
    content = content_of(jobs)
    assert {name: len(column) for name, column in content["events"].items()} == dict.fromkeys(
        content["events"], len(jobs.events)
    )
    columns = content["events"]
    for event in jobs.events:
        place = event.number - 1
        assert content["lanes"][columns["lane"][place]] == event.lane
        assert content["kinds"][columns["kind"][place]] == event.kind
        assert columns["at"][place] == event.at_ns
        assert (columns["text"][place], columns["causes"][place]) == (event.text, event.causes)
        if event.kind is EventKind.SEND:
            assert content["messages"][columns["message"][place]] == event.details["message"]
            assert content["lanes"][columns["to"][place]] == event.details["to"]


def test_rows_of_the_diagram_are_in_the_expected_order() -> None:
    story = Story()
    for lane in ("n10", "d2", "log", "n2", "c1", "run", "n1", NEMESIS):
        story.enter(lane, EventKind.NOTE, "is there")
    story.add("n1", EventKind.SEND, "-> n3", to="n3", message="Heartbeat")
    assert lanes_of(story) == [NEMESIS, "run", "c1", "n1", "n2", "d2", "n3", "n10", "log"]


# ---------------------------------------------------------------------- the page


@pytest.mark.slow
def test_page_embeds_its_data_and_loads_no_other_file(jobs: Story) -> None:
    page = page_of(jobs, "one run", "of many")
    assert story_in(page) == json.loads(json.dumps(content_of(jobs)))
    assert Page(page).references == []
    assert not re.search(r"https?://|@import|url\(|\bfetch\(|XMLHttpRequest|\bimport\(", page)
    assert not re.search(r"\{\{\w+\}\}|/\*\{\{", page)
    assert "<h1>one run</h1>" in page


def test_text_of_a_run_is_escaped() -> None:
    story = Story()
    text = "</script><script>alert('&')</script> {{title}} <!--"
    story.enter("n1", EventKind.NOTE, text)
    page = page_of(story, text, "<b>&</b>")
    assert story_in(page)["events"]["text"] == [text]
    assert len(Page(page).scripts) == 2
    assert "<b>" not in page


def test_run_without_events_still_gives_a_page() -> None:
    assert story_in(page_of(Story(), "nothing"))["lanes"] == []


def test_page_includes_every_script_file_of_its_folder() -> None:
    folder = Path(page_of.__code__.co_filename).parent / "space_time"
    assert sorted(path.name for path in folder.iterdir()) == sorted((*SCRIPTS, "page.html", "page.css"))


# ---------------------------------------------------------------------- without a browser


def shown_in_node(page: str, address: str = "") -> dict[str, Any]:
    """Runs the page's script on a small fake document. Fails if the script does."""
    if NODE is None:
        pytest.skip("needs Node.js")
    content, script = Page(page).scripts
    given = json.dumps({"story": content, "script": script, "address": address})
    command = [NODE, Path(__file__).with_name("page_in_node.js")]
    ran = subprocess.run(command, input=given, capture_output=True, text=True, timeout=120, check=False)
    assert ran.returncode == 0, ran.stderr
    found: dict[str, Any] = json.loads(ran.stdout)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("address", ["#all", "#all,order,dark"])
def test_page_script_can_show_all_events_of_a_run(jobs: Story, address: str) -> None:
    found = shown_in_node(page_of(jobs, "one run"), address)
    assert (found["ready"], found["seen"]) == ("yes", len(jobs.events))
    assert f"in view: {len(jobs.events):,} of {len(jobs.events):,} events" in found["shown"]["in-view"]


@pytest.mark.slow
@pytest.mark.parametrize("begin", [0.2, 0.5, 0.8])
def test_page_script_draws_every_event_in_view(jobs: Story, begin: float) -> None:
    """The view is zoomed in, so that no event hides another."""
    found = shown_in_node(page_of(jobs, "one run"), f"#order,from={begin},to={begin + 0.005}")
    assert found["seen"] > 40
    assert found["missing"] == []


@pytest.mark.slow
def test_long_run_opens_as_a_summary_with_its_faults_and_leaders(jobs: Story) -> None:
    found = shown_in_node(page_of(jobs, "one run"))
    assert found["shown"]["in-view"].startswith("a summary of")
    assert "becomes leader" in found["shown"]["details"]
    assert all(
        event.text in found["shown"]["details"] for event in jobs.events if event.kind is EventKind.FAULT
    )


@pytest.mark.slow
def test_page_says_what_its_story_leaves_out(jobs: Story) -> None:
    long = run("worker-frozen-past-its-lease")
    (follows,) = re.findall(r"events are left out\. The story follows only [^.]*\.", long.tell())
    assert follows in shown_in_node(page_of(long.story, "long"))["shown"]["details"]
    assert re.search(r"\d+ of \d+ events are left out", content_of(jobs)["left_out"])


@pytest.mark.slow
def test_lease_that_moves_has_the_names_of_the_story_and_its_causes_and_effects() -> None:
    story = run("frozen-worker").story
    content = content_of(story)
    names, earlier = content["renamed"], content["earlier_steps"]
    (moved,) = (number for number, text in story.sentences if "leased to worker 2" in text)
    assert re.fullmatch(r"job A is leased to session \d \(c2\) with token 2", names[moved])
    assert re.fullmatch(r"session \d \(c1\) ends: expired", names[story[moved].causes[0]])
    assert "job A is leased to session 4 (c1) with token 1" in map(names.get, earlier[moved])
    assert "holds job A with token 2" in [names[each] for each in earlier if moved in earlier[each]]
    assert [span[5] for span in content["spans"] if span[0] == "hold"] == ["job A", "job A"]
    assert content["left_out"] == ""


def test_page_of_a_failed_run_opens_with_its_story(broken: Story, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(broken, "sentences", [(1, "The promise."), (len(broken.events), "The breach.")])
    assert "The promise." in shown_in_node(page_of(broken, "broken"))["shown"]["details"]


def test_page_of_a_failed_run_opens_at_the_violation_and_its_causes(broken: Story) -> None:
    found = shown_in_node(page_of(broken, "broken"))
    assert "breaks D1" in found["shown"]["details"]
    assert "causal past" in found["shown"]["details"]
    assert 0 < found["seen"] < len(broken.events)
    assert found["missing"] == []


# ---------------------------------------------------------------------- in a browser


def shown(page: str, directory: Path, address: str = "") -> tuple[str, str]:
    """Return the document after its scripts have run, and the browser's messages."""
    if BROWSER is None:
        pytest.skip("no chromium here: the page cannot be run")
    file = directory / "story.html"
    file.write_text(page, encoding="utf-8")
    profile = f"--user-data-dir={directory / 'profile'}"
    command = [BROWSER, "--headless", "--no-sandbox", "--disable-gpu", profile, "--enable-logging=stderr"]
    command += ["--virtual-time-budget=3000", "--dump-dom", f"file://{file}{address}"]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    return ran.stdout, "\n".join(line for line in ran.stderr.splitlines() if "CONSOLE" in line)


@pytest.mark.slow
def test_page_runs_without_errors(jobs: Story, tmp_path: Path) -> None:
    document, said = shown(page_of(jobs, "one run"), tmp_path, "#all")
    assert said == ""
    assert 'data-ready="yes"' in document
    assert f"in view: {len(jobs.events):,} of {len(jobs.events):,} events" in document
    assert '<pre id="trouble" hidden="">' in document


@pytest.mark.slow
def test_selected_event_shows_its_causes_and_a_search_shows_its_match_count(
    jobs: Story, tmp_path: Path
) -> None:
    event = next(event for event in jobs.events if event.kind is EventKind.ROLE)
    document, said = shown(
        page_of(jobs, "one run"), tmp_path, f"#order,dark,event={event.number},search=leader"
    )
    assert said == ""
    assert "Causes (1)" in document
    found = sum(
        "leader" in f"#{each.number} {each.lane} {each.text} {each.kind}".lower() for each in jobs.events
    )
    assert f"{found:,} found" in document


@pytest.mark.slow
def test_page_shows_the_violation_and_its_causes_when_it_opens(broken: Story, tmp_path: Path) -> None:
    document, said = shown(page_of(broken, "broken"), tmp_path)
    assert said == ""
    assert "breaks D1" in document
    assert "causal past" in document


@pytest.mark.slow
def test_script_error_is_displayed_on_the_page(jobs: Story, tmp_path: Path) -> None:
    page = page_of(jobs, "one run").replace("function drawAxis(", "function drawNothing(")
    document, _ = shown(page, tmp_path)
    assert "This page has a fault: " in document
    assert 'data-ready="yes"' not in document


POINT = """
const lanes = document.getElementById("lanes"), box = lanes.getBoundingClientRect(), event = NUMBER - 1;
const clientX = box.left + xOfEvent(view, event), clientY = box.top + yOfEvent(view, looks, story, event);
const point = (type, more) => lanes.dispatchEvent(new type[0](type[1], { clientX, clientY, bubbles: true, ...more }));
point([PointerEvent, "pointermove"], {});
document.body.dataset.hint = document.getElementById("hint").textContent;
point([PointerEvent, "pointerup"], {});
document.body.dataset.chosen = String(scene.selected + 1);
const span = view.to - view.from;
point([WheelEvent, "wheel"], { deltaY: -400, cancelable: true });
document.body.dataset.zoomed = String(view.to - view.from < span);
document.dispatchEvent(new KeyboardEvent("keydown", { key: "t" }));
document.body.dataset.ordered = String(view.ordered);
document.querySelector("#legend .row").click();
document.body.dataset.hidden = String(looks.hiddenMessages.size);
document.dispatchEvent(new KeyboardEvent("keydown", { key: "Escape" }));
document.body.dataset.cleared = String(scene.focus === null);
"""


@pytest.mark.slow
def test_pointer_wheel_keys_and_legend_work(jobs: Story, tmp_path: Path) -> None:
    event = next(event for event in jobs.events if event.kind is EventKind.ROLE)
    script = POINT.replace("NUMBER", str(event.number))
    page = page_of(jobs, "one run").replace("</body>", f"<script>{script}</script></body>")
    document, said = shown(page, tmp_path)
    assert said == ""
    found = dict(re.findall(r'data-(\w+)="([^"]*)"', document[document.index("<body") :].partition(">")[0]))
    assert f"#{event.number} · " in found.pop("hint")
    assert found.pop("painted")
    assert found == {
        "ready": "yes",
        "chosen": str(event.number),
        "zoomed": "true",
        "ordered": "true",
        "hidden": "1",
        "cleared": "true",
    }


@pytest.fixture
def story() -> Story:
    return run("frozen-worker").story


@pytest.mark.slow
@pytest.mark.trio
async def test_story_can_be_read_and_searched_on_a_phone(
    story: Story, tmp_path: Path, open_chromium: Any
) -> None:
    file = tmp_path / "story.html"
    file.write_text(page_of(story, "frozen-worker"), encoding="utf-8")
    async with open_chromium(width=390) as page:
        await page.visit(file.as_uri())
        boxes = "[...document.querySelectorAll('h1, .controls > *, #lanes, aside')].map(each => each.getBoundingClientRect())"
        assert await page.run(f"{boxes}.every(box => box.left >= 0 && box.right <= 390)")
        assert await page.run("view.width") >= 370
        assert "its disk" not in await page.run("$('details').textContent")  # It has no such lane.

        for number, sentence in story.sentences:
            await page.run(f"searchFor({json.dumps(sentence)})")
            assert number - 1 in await page.run("scene.matches"), sentence
        await page.run("searchFor('is leased to'); nextMatch(-1)")
        assert await page.run("scene.matches.length > 1 && scene.selected == scene.matches.at(-1)")

        await page.run("document.querySelector('.back').click()")
        row = await page.run("document.activeElement.textContent")
        assert await page.run("document.activeElement.dataset.event == scene.matches.at(-1)")
        await page.press("Enter")
        assert "causal past" in await page.run("$('details').textContent")
        await page.press("Enter")
        assert await page.run("document.activeElement.textContent") == row
        assert page.errors == []
