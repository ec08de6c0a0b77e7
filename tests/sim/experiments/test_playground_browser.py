"""The page of the playground in a real browser."""

import json
import runpy
import shutil
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import unquote

import pytest

from quorker_sim import run
from quorker_sim.experiments.playground.lessons import LESSONS
from quorker_sim.scenario_files.scenario import parse

DOCS = Path(__file__).parents[3] / "docs"
BUILDER = runpy.run_path(str(DOCS / "make_playground.py"))
AXE = BUILDER["PYODIDE"].parent / "axe-core/axe.min.js"
# Returns what each frame shows until the replay is over. A frozen page would draw no such frame.
REWIND_TWICE = """(async () => {
    const before = timeline.valueAsNumber, shown = new Set();
    back.click();
    await new Promise(requestAnimationFrame);
    back.click();
    for (; !now.textContent.endsWith(" s"); await new Promise(requestAnimationFrame)) shown.add(now.textContent);
    return [[...shown], before - timeline.valueAsNumber];
})()"""

pytestmark = [
    pytest.mark.slow,
    pytest.mark.trio,
    pytest.mark.skipif(
        not BUILDER["PYODIDE"].exists(), reason="needs Pyodide, which `make test-slow` installs"
    ),
]


@pytest.fixture
def address(tmp_path):
    folder = shutil.copytree(DOCS / "playground", tmp_path / "page")
    BUILDER["add_runtime"](folder)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


def element(selector):
    return f"document.querySelector({selector!r})"


async def load(page, address):
    await page.visit(address)
    await page.run("import('./playground.js').then(() => speed.add(new Option('fast', 30, true, true)))")


async def text(page, selector):
    return await page.run(f"{element(selector)}.textContent")


async def click(page, selector, count=1):
    """Clicks with the mouse, so that a covered element does not react."""
    await page.run(f"{element(selector)}.scrollIntoView({{block: 'nearest'}})")
    box = await page.run(f"{element(selector)}.getBoundingClientRect().toJSON()")
    place = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2}
    for kind in ("mousePressed", "mouseReleased"):
        await page.call("Input.dispatchMouseEvent", type=kind, button="left", clickCount=count, **place)


async def play_to_the_end(page):
    while not await page.run("intro.dataset.outcome"):
        await click(page, "#next")
        await page.wait_for("next.ariaDisabled == 'false'")
    return await page.run("intro.dataset.outcome")


async def accessibility_faults(page):
    await page.run(AXE.read_text())
    found = await page.run("axe.run(document, {runOnly: ['wcag2a', 'wcag2aa', 'wcag21aa'], preload: false})")
    return [(each["id"], node["html"]) for each in found["violations"] for node in each["nodes"]]


@pytest.mark.slow
async def test_each_lesson_plays_with_and_without_its_safeguard_on_a_phone_screen(address, open_chromium):
    async with open_chromium(width=390) as page:
        await load(page, f"{address}#lesson=election")
        for lesson in LESSONS.values():
            await page.wait_for(f"title.textContent == {lesson.title!r}")
            assert await play_to_the_end(page) == "held"
            assert await text(page, "#verdict") == "All guarantees hold."
            await click(page, "#safeguard")
            assert await play_to_the_end(page) == "broken"
            assert (await text(page, "#verdict")).startswith("This guarantee is broken")
            assert await page.run("document.documentElement.scrollWidth") == 390
            await click(page, "#next")
        await page.wait_for("title.textContent == 'Break a cluster'")
        assert page.errors == []


@pytest.mark.slow
async def test_session_played_with_mouse_and_keyboard_can_be_shared_and_exported(address, open_chromium):
    async with open_chromium() as page:
        await load(page, address)
        await page.press(".")
        assert await page.run("document.querySelectorAll('.messages .vote').length") == 2
        await click(page, ".messages g:last-child")
        await page.press("d")
        await page.wait_for("now.textContent.endsWith(' s')")  # The session is replayed without it.
        assert "You drop a message" in await text(page, "#events")
        assert await page.run("message.options.length") == 1
        await page.press("p")
        await page.wait_for("logs.querySelectorAll('.committed').length > 20")
        await page.press("p", "3", "e")
        await click(page, "[data-ends='1-2']")
        await page.run(element("[data-ends='2-3']") + ".focus()")
        await page.press("Enter")
        assert await page.run("document.querySelectorAll('.link.cut').length") == 2
        await click(page, "[data-verbs~=kill]")
        assert await text(page, "[data-verbs~=kill]") == "Restart"
        await page.press(".", "h")
        assert await page.run("document.querySelectorAll('.link.cut, [data-role=down]').length") == 0
        await page.press("e", "p")
        await page.wait_for(f"{element('[data-state=Succeeded]')} != null")

        await click(page, "#open-share")
        events, link = await text(page, "#events"), await page.run("link.value")
        exported = unquote((await page.run("download.href")).partition(",")[2])
        await click(page, "#share button")
        for scheme in ("light", "dark"):
            await page.show(scheme)
            assert await accessibility_faults(page) == []
        progress, moved_ms = await page.run(REWIND_TWICE)
        assert len(progress) > 2
        assert all(each.endswith("%") for each in progress)
        assert moved_ms == 2_000
        await page.run("timeline.focus()")
        await page.call("Input.dispatchKeyEvent", type="keyDown", key="Home", windowsVirtualKeyCode=36)
        assert await text(page, "#now") == "0.0 s"
        await page.run(f"location.assign({json.dumps(link)})")
        await page.wait_for(f"events.textContent == {json.dumps(events)}")

        await click(page, "#open-setup")
        await click(page, "#scenario-form button")
        assert await text(page, "#title") == "partition-leader"
        await page.run("location.hash = '#session=damaged'")
        await page.wait_for("error.textContent.startsWith('This link is damaged')")
        assert page.errors == []
    case = parse(exported).case
    assert [fault.kind for fault in case.plan] == [*5 * ["link"], "crash"]
    run(case).check()


async def choose_file(page, content):
    await click(page, "#open-setup")
    await page.run(f"""{{
        const chosen = new DataTransfer();
        chosen.items.add(new File([{json.dumps(content)}], "mine.toml"));
        file.files = chosen.files;
        file.dispatchEvent(new Event("change"));
    }}""")
    await page.wait_for("!setup.open")


LEADER_IS_CUT_OFF = """
real = true
timing = "default"
chaos = "10s"
jobs = { clients = 2, colocated = 0, reliable = true }
plan = [{ at = "4s", kind = "isolate", target = "leader", for = "5s" }]
ops = [{ at = "3s", kind = "enqueue", node = 1, every = "100ms", times = 40 }]
"""


@pytest.mark.slow
async def test_scenario_plays_and_every_error_of_a_file_shows(address, open_chromium):
    deployment = (DOCS / "simulate/scenarios.md").read_text().split("```toml\n")[1].split("```")[0]
    async with open_chromium() as page:
        await load(page, address)
        await choose_file(page, LEADER_IS_CUT_OFF)
        await page.press("p")
        await page.wait_for("verdict.textContent.startsWith('All guarantees held')")
        assert "stand-ins" in await text(page, "#notes")
        assert await accessibility_faults(page) == []
        await choose_file(page, deployment)
        assert "so use `quorker sim replay FILE`" in await text(page, "#error")
        await choose_file(page, 'timing = "<b>"')
        assert "'<b>' is not allowed" in await text(page, "#error")
        assert page.errors == []
        await page.run("File.prototype.text = () => Promise.reject(new Error('unreadable'))")
        await choose_file(page, LEADER_IS_CUT_OFF)
        assert "unreadable" in await text(page, "#error")


async def reload(page):
    await page.run("window.isOld = true; location.reload()")
    await page.wait_for("!window.isOld && document.readyState == 'complete'")
    await page.run("import('./playground.js').then(() => speed.add(new Option('fast', 30, true, true)))")


async def slide(page, at_ms, event):
    await page.run(f"timeline.value = {at_ms}; timeline.dispatchEvent(new Event('{event}'))")
    await page.wait_for("now.textContent.endsWith(' s')")


async def play_until(page, at_ms):
    await page.press("p")
    await page.wait_for(f"timeline.valueAsNumber >= {at_ms}")
    await page.press("p")


async def test_slider_forgets_what_a_drop_has_undone_and_the_session_survives_a_reload_and_back(
    address, open_chromium
):
    async with open_chromium() as page:
        await load(page, address)
        await page.run("speed.value = 10; speed.focus()")  # The keys work in this menu too.
        await play_until(page, 12_000)
        await slide(page, 7_000, "input")
        assert await text(page, "#headline") == "Member 2 leads term 2."
        await slide(page, 5_100, "change")
        while await page.run("message.value"):
            await page.press("d")
            await page.wait_for("now.textContent.endsWith(' s')")
        await play_until(page, 12_000)
        for event in ("input", "change"):
            await slide(page, 7_000, event)
            assert (await text(page, "#headline")).startswith("There is no leader")

        await page.press("e")
        events = await text(page, "#events")
        await click(page, "#open-share")
        await page.wait_for("location.href == link.value")
        await reload(page)
        is_resumed = f"now.textContent == '7.0 s' && events.textContent == {json.dumps(events)}"
        await page.wait_for(is_resumed)
        await click(page, "#lessons a")
        await page.wait_for("title.textContent == 'An election'")
        await page.run("history.back()")
        await page.wait_for(is_resumed)
        assert page.errors == []


async def test_lesson_goes_on_after_actions_by_hand_a_rewind_and_a_reload(address, open_chromium):
    async with open_chromium() as page:
        await load(page, f"{address}#lesson=election")
        await click(page, "#next")
        await page.wait_for("position.textContent == 'Step 2 of 4'")
        await click(page, "[data-verbs~=isolate]")
        await page.press("e")
        await page.wait_for("position.textContent == 'Step 3 of 4'")
        await click(page, "#back")
        assert await text(page, "#next") == "Continue"
        await click(page, "#next")
        await page.wait_for("next.textContent == 'Kill member 2' && history.state.at(-1) == 2")
        await reload(page)
        assert await text(page, "#position") == "Step 3 of 4"
        await click(page, "#next")
        await page.wait_for("position.textContent == 'Step 4 of 4'")
        titles = await page.run("[...logs.querySelectorAll('td:has(.unknown b)')].map(each => each.title)")
        assert titles[0].endswith("job A, and is committed, but this member does not know that")

        await page.press("e")
        assert (await text(page, "#text")).startswith("You have taken over")
        await click(page, "#lessons a")
        await page.wait_for("position.textContent == 'Step 1 of 4'")
        assert page.errors == []


OVERLAPS = """[...document.querySelectorAll('.notes text')].filter((note) => {
    const box = note.getBoundingClientRect();
    return [...document.querySelectorAll('.track')].some((circle) => {
        const other = circle.getBoundingClientRect();
        return box.left < other.right && box.right > other.left && box.top < other.bottom && box.bottom > other.top;
    });
}).map((note) => note.textContent)"""


async def test_frame_hands_over_its_lesson_and_the_page_hides_nothing(address, tmp_path, open_chromium):
    frame = '<a href="index.html">Open</a><iframe src="index.html#lesson=lease&done=5"></iframe>'
    (tmp_path / "page/manual.html").write_text(f'<link rel="icon" href="data:,">{frame}')
    async with open_chromium() as page:
        await page.show(width=1280, height=800)
        await page.visit(f"{address}manual.html")
        await page.wait_for("document.links[0].hash != ''")
        await load(page, await page.run("document.links[0].href"))
        assert await text(page, "#position") == "The guarantee held"
        assert await page.run(f"{element('.keys')}.getBoundingClientRect().bottom") <= 800

        for count in (1, 2):
            await click(page, "#next", count)
        assert await text(page, "#next") == "Let member 3 continue"
        assert await text(page, "#selected") == "Member 3"

        await page.show(width=390)
        await page.wait_for("/Member 3← ends at index \\d+$/.test(logs.textContent)")
        await page.run("size.value = 5; document.forms['cluster-form'].requestSubmit()")
        await page.press("2")
        for verb in ("clock-ahead", "stall"):
            await click(page, f"[data-verbs~={verb}]")
        assert await page.run("document.querySelectorAll('.notes .trouble').length") == 2
        assert await page.run(OVERLAPS) == []
        assert page.errors == []


async def test_page_says_so_if_python_cannot_be_loaded(address, tmp_path, open_chromium):
    (tmp_path / "page/runtime/pyodide.asm.wasm").write_text("damaged")
    async with open_chromium() as page:
        await page.visit(address)
        await page.wait_for("loading.textContent.startsWith('Python could not be loaded')")
