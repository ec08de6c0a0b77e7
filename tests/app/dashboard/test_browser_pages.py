"""Every page in a browser: no errors, no faults of accessibility, and nothing cut off on phones."""

import re
import sys
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
import trio

from quorker import JobFailed, Limit, Retry
from quorker.dashboard.pages import rendering

AXE = Path(sys.prefix) / "node_modules/axe-core/axe.min.js"
"""The checks of https://github.com/dequelabs/axe-core, which `make test` installs."""

HOSTILE = """"'><script>alert(1)</script><img src=x onerror=alert(2)>""" * 5
REFUSED = ("jobs?q=state:lost", "jobs/gone")
FAULTS = """axe.run(document, {{ runOnly: {}, resultTypes: ["violations"], preload: false }}).then((found) =>
  found.violations.filter(({{ impact }}) => ["serious", "critical"].includes(impact)).flatMap(({{ id, nodes }}) =>
    nodes.map(({{ html, failureSummary }}) => `${{id}}: ${{html}} ${{failureSummary}}`)))"""
RULES = {"light": ["wcag2a", "wcag2aa", "wcag21a", "wcag21aa", "wcag22aa"], "dark": ["color-contrast"]}
LINKS = "[...document.querySelectorAll('a[href]:not([download])')].map(a => new URL(a.getAttribute('href'), location).href)"


def add_export(shop):
    """A limited task that holds a lock, and runs until it is cancelled."""
    started = trio.Event()

    @shop.task(concurrency=1, rate="100/s")
    async def export(name):
        async with shop.lock(HOSTILE[:200]):
            started.set()
            await trio.sleep_forever()

    return export, started


async def fill(shop, export, started):
    """Create one of each thing that pages show, with hostile texts. Return the pages that no link
    leads to."""
    welcome, receipt = shop.tasks["welcome"], shop.tasks["receipt"]
    await receipt.using(retry=Retry(max=1, delays=[3600])).aenqueue(0, to=HOSTILE)
    failed = await receipt.using(ordered=HOSTILE[:200]).aenqueue(1, to=HOSTILE)
    await welcome.aenqueue(2, name=HOSTILE)
    with pytest.raises(JobFailed):
        await failed.aresult(timeout=60)
    running = await export.aenqueue(HOSTILE)
    waiting = await export.using(tenant=HOSTILE[:200]).aenqueue("runs after the first one")
    await shop.tenants.aset(HOSTILE[:200], waiting_max=1)
    await shop.limits.aset(HOSTILE[:200], rate="1/s", paused=True)
    with trio.fail_after(60):
        await started.wait()
    await shop.queues.apause("mail", reason=HOSTILE[:200], author="ada")
    await welcome.using(queue="nobody").aenqueue(0)
    await shop.schedules.aset("nightly", welcome.call(1, name=HOSTILE), cron="0 3 * * *", tz="Europe/Berlin")
    async with shop.batch(HOSTILE[:200], then=welcome.call(3)) as batch:
        first = await receipt.using(batch=batch).aenqueue(1, to=HOSTILE)
        await receipt.using(batch=batch, after=first).aenqueue(2)
    return [
        f"jobs/{failed.id}",
        f"jobs/{running.id}",
        f"jobs/{waiting.id}",
        f"jobs/{waiting.id}/edit",
        "jobs?q=task:none",
        *REFUSED,
    ]


def kind(address):
    """Return a key that is equal for pages that differ only in the data that they show."""
    parts = urlsplit(address)
    return re.sub(r"(jobs|batches)/[^/*]+", r"\1/ID", parts.path), *sorted(
        parse_qs(parts.query).keys() - {"by"}
    )


async def pages_of(page, root, seeds):
    """Yield one address for each kind of page that links lead to, with `page` showing it."""
    waiting = [root, *(f"{root}{path}" for path in seeds)]
    seen = set(map(kind, waiting))
    while waiting:
        address = waiting.pop(0)
        await page.visit(address)
        yield address.removeprefix(root)
        for link in await page.run(LINKS):
            link = link.partition("#")[0]
            if link.startswith(root) and kind(link) not in seen:
                seen.add(kind(link))
                waiting.append(link)


async def faults_of(page):
    """Return the problems of the open page, on each screen size."""
    await page.run(f"{AXE.read_text()}; 0")
    for scheme, rules in RULES.items():
        await page.show(scheme)
        for fault in await page.run(FAULTS.format(rules)):
            yield f"{scheme}: {fault}"
    await page.show(width=390)
    if (width := await page.run("document.documentElement.scrollWidth")) != 390:
        yield f"on phones: {width} px wide"
    await page.show()
    if await page.run("document.images.length + document.querySelectorAll('script:not([src])').length"):
        yield "text of users became HTML"


@pytest.mark.slow
@pytest.mark.skipif(not AXE.exists(), reason="needs axe-core, which `make test-slow` installs with npm")
@pytest.mark.timeout(900)  # about 40 pages, on a machine that also does other things
@pytest.mark.trio
async def test_every_page_is_accessible_and_fits_a_phone(shop, open_dashboard, open_chromium, monkeypatch):
    monkeypatch.setattr(rendering, "LATE_MS", -1)  # A late queue adds a label to the menu.
    paths, faults = [], []
    export = add_export(shop)
    async with open_dashboard() as browser, open_chromium() as page:
        seeds = await fill(shop, *export)
        rule = await browser.post(f"/api/v1/store/history/rules/task/{'long' * 30}", json={"keep_ms": 10**9})
        assert rule.is_success
        async for path in pages_of(page, f"{browser.base_url}/", seeds):
            paths.append(path)
            faults += [f"{path or 'overview'}, {fault}" async for fault in faults_of(page)]
            faults += [f"{path}: {error}" for error in page.errors if path not in REFUSED]
            page.errors = []
    assert len(paths) > 30
    assert not faults, "\n".join(faults)


@pytest.mark.slow
@pytest.mark.trio
@pytest.mark.parametrize(("path", "row"), [("jobs?q=state:deleted", ".sides aside"), ("cluster", "nav")])
async def test_menus_on_a_phone_are_scrolled_to_their_current_item(open_dashboard, open_chromium, path, row):
    async with open_dashboard() as browser, open_chromium() as page:
        await page.show(width=390)
        await page.visit(f"{browser.base_url}/{path}")
        box = await page.run(
            f"document.querySelector('{row} [aria-current]').getBoundingClientRect().toJSON()"
        )
        assert 0 <= box["left"] < box["right"] <= 390
        assert await page.run(f"document.querySelector('{row}').scrollLeft") > 0


@pytest.mark.slow
@pytest.mark.trio
async def test_long_names_push_no_column_out_of_view(shop, open_dashboard, open_chromium):
    name = "W" * 60
    started = trio.Event()

    @shop.task(name=name * 2, queue=name.lower(), tenant=name * 3, concurrency=Limit(1, key=name * 3))
    async def long():
        async with shop.lock(name * 3):
            started.set()
            await trio.sleep_forever()

    async with open_dashboard() as browser, open_chromium(width=1280) as page:
        async with shop.batch(name * 3) as batch:
            job = await long.using(batch=batch).aenqueue()
        await started.wait()
        await shop.limits.aset(name * 3, rate="1/s")
        await shop.schedules.aset(name * 2, long.call(), cron="0 3 * * *")
        for path in (
            "",
            "tenants",
            "limits",
            "locks",
            "queues",
            "tasks",
            "batches",
            "recurring",
            "workers",
            "audit",
        ):
            await page.visit(f"{browser.base_url}/{path}")
            wide = (
                "[...document.querySelectorAll('html, .wide')].filter(it => it.scrollWidth > it.clientWidth)"
            )
            assert await page.run(f"{wide}.length") == 0, path
        await job.acancel()
