"""The fault timeline, of a cluster and of recordings."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from quorker.admin.members import MemberReport
from quorker_jepsen_like.waiting import poll
from quorker_sim.stories.diagram import page_of, read_story
from quorker_sim.stories.events import NEMESIS, EventKind
from quorker_sim.stories.story import Story
from quorker_sim.timeline.page import NS, live_story
from quorker_sim.timeline.picture import BARS_MAX, LANES_MAX, picture_of
from quorker_transport.member.events import MemberEvent
from tests.support.local_cluster import local_cluster

OWN = {"Sec-Fetch-Site": "same-origin"}
HOSTILE = "<img src=x onerror=alert(1)>"


def small_story():
    """A fault, an election and a broken promise."""
    story = Story()
    for at_ms, lane, kind, text, details in (
        (0, "n1", EventKind.START, "starts in term 1", {"term": 1}),
        (10, "n1", EventKind.ROLE, "becomes leader in term 2", {"role": "leader", "term": 2}),
        (20, NEMESIS, EventKind.FAULT, f"isolate on n1 {HOSTILE}", {"for_ns": 30_000_000}),
        (60, "n1", EventKind.VIOLATION, "breaks fencing: n1 reports late", {"oracle": "fencing"}),
    ):
        story.now = lambda at_ms=at_ms: at_ms * 1_000_000
        story.begin(lane, kind, text, **details)
    return story


def test_timeline_extends_a_members_role_to_the_present_without_new_events():
    elected = MemberEvent(1000, "role", term=2, text="leader")
    story = live_story({1: MemberReport(SimpleNamespace(node_id=1), events=[elected])}, now_wt=9000)
    (lane,) = picture_of(story, 5000 * NS, 9000 * NS).lanes
    assert [(bar.kind, bar.start, bar.width) for bar in lane.bars] == [("leader", 0, 100)]


async def upload(browser, **files):
    return await browser.post("/timeline", files=[("recording", each) for each in files.items()], headers=OWN)


@pytest.mark.slow
@pytest.mark.trio
async def test_timeline_shows_who_led_and_who_was_down(tmp_path, open_dashboard_of, see):
    async with local_cluster(tmp_path) as cluster:
        leader, (asked, _) = await cluster.wait_followers()
        async with open_dashboard_of(asked.address) as browser:
            await cluster.stop(leader.node_id)
            successor = await cluster.wait_leader(leader.node_id)
            await cluster.start(leader.node_id)

            async def is_shown() -> bool | None:
                shown = see((await browser.get("/timeline")).text).text
                return (
                    f"member {successor.node_id}becomes leader" in shown
                    and f"member {leader.node_id}is gone" in shown
                    and f"member {leader.node_id}starts" in shown
                ) or None

            await poll(is_shown, "the page tells the restart")


@pytest.mark.slow
@pytest.mark.trio
async def test_uploaded_simulator_run_is_shown_as_a_timeline(open_dashboard, see):
    async with open_dashboard(workers=0) as browser:
        answer = await upload(browser, run=page_of(small_story(), "a run").encode())
        shown = see(answer.text)
        for text in ("breaks fencing: member 1 reports late", "leader, term 2", "0.02 s", "Faults"):
            assert text in shown.text
        assert "img" not in {tag for tag, _ in shown.tags}


@pytest.mark.slow
@pytest.mark.trio
async def test_recordings_of_members_are_replayed_together(tmp_path, open_dashboard_of, see):
    paths = {number: tmp_path / f"rec{number}" for number in (1, 2, 3)}
    async with local_cluster(tmp_path, start=False) as cluster:
        for number, path in paths.items():
            cluster.configs[number] = replace(cluster.configs[number], record=path)
        await cluster.start()
        leader = await cluster.wait_leader()
        term = leader.replica.raft.term
        await cluster.stop(leader.node_id)
        await cluster.wait_leader(leader.node_id)
        await cluster.start(leader.node_id)
        files = {f"member-{number}": path.read_bytes() for number, path in paths.items()}
        async with open_dashboard_of(*(node.address for node in cluster.nodes)) as browser:
            answer = await upload(browser, **files)
            shown = see(answer.text).text
            assert "Recording member-1, member-2, member-3" in shown
            assert f"leader, term {term}, " in shown


@pytest.mark.slow
@pytest.mark.trio
async def test_bad_recordings_are_refused_in_one_sentence(open_dashboard, see):
    content = json.loads(json.dumps({"lanes": ["n1"], "kinds": ["start"], "events": {}}))
    async with open_dashboard(workers=0) as browser:
        for files, text in (
            (
                {"x.html": b'<script type="application/json" id="story">' * 100_000},
                "cannot read x.html: it holds no story",
            ),
            ({"x.json": json.dumps(content).encode()}, "cannot read x.json: it holds no story"),
            ({"deep": b"[" * 100_000}, "cannot read deep: it holds no story"),
            ({"a": b"{}", "b": b"{}"}, "cannot join a, b"),
            ({"rec": b"QKREC1\nxxxxxxxxxxxxxxxxxx"}, "cannot read rec: "),
        ):
            answer = await upload(browser, **files)
            assert (answer.status_code, text in see(answer.text).text) == (400, True), answer.text
        assert (await browser.post("/timeline", data={"x": "y"}, headers=OWN)).status_code == 400


def test_events_of_a_run_are_read_back_from_its_html_page():
    story = small_story()
    again = read_story(page_of(story, "a run").encode())
    assert again.events == story.events


@pytest.mark.slow
@pytest.mark.trio
async def test_recording_that_is_dropped_onto_the_page_is_opened(open_dashboard, open_chromium):
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await page.visit(f"{browser.base_url}/timeline")
        text = json.dumps(page_of(small_story(), "a run"))
        await page.run(
            f"""const data = new DataTransfer(); data.items.add(new File([{text}], "run.html"));
            document.body.dispatchEvent(new DragEvent("drop", {{ dataTransfer: data, bubbles: true }}))"""
        )
        await page.wait_for("document.querySelector('h1')?.innerText.includes('Check failed: fencing')")
        assert page.errors == []


def test_timeline_of_a_large_run_has_a_limited_number_of_rows_and_bars():
    story = small_story()
    assert not picture_of(story, 0, 10**9).is_cut
    for number in range(BARS_MAX + 1):
        story.begin(NEMESIS, EventKind.FAULT, "cut", for_ns=1)
        story.begin(f"n{number}", EventKind.START, "starts", term=1)
    picture = picture_of(story, 0, 10**9)
    assert (picture.is_cut, len(picture.lanes), len(picture.lanes[0].bars)) == (True, LANES_MAX, BARS_MAX)
