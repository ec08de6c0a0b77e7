"""Measures what open pages of the dashboard cost a member, and how long pages take.

    python bench/dashboard_load.py [--pages 100] [--rate 1000] [--jobs 300000] [--many 1000000]

One member serves the dashboard and runs `--rate` jobs a second. Its CPU time is compared with and
without open pages, each of which updates itself as browsers do. Then each page is read several
times with `--jobs` stored jobs, and a search without a match with `--many`.

Exit code 1 if a goal is missed: 10 % of a core for the open pages, 50 ms for a page, one second for
the search, which must say what it covered.
"""

import statistics
import tempfile
import time

import httpx2
import psutil
import trio
from member_protocol import DASHBOARD_TOKEN, Member, running
from rounds import parser_of

PATHS = (
    *("/", "/?by=day", "/jobs", "/jobs?q=state:succeeded", "/jobs?q=task:send_3", "/queues", "/recurring"),
    *("/batches", "/workers", "/limits", "/locks", "/cluster", "/timeline", "/log", "/audit"),
)
MISSING = "/jobs?q=args.to:nobody"
REFRESH_SECONDS = 2.0  # the wait before a page's first update
SETTLE_SECONDS = 3.0
REPEATS = 9
CPU_GOAL = 0.10
PAGE_MS_GOAL = 50.0
SEARCH_MS_GOAL = 1000.0


def address_of(member: Member) -> str:
    """Return the address of the member's dashboard, which it prints first."""
    assert member.process.stdout is not None
    return member.process.stdout.readline().strip()


def login(address: str) -> httpx2.Cookies:
    return httpx2.get(address, params={"token": DASHBOARD_TOKEN}, timeout=60).cookies


async def keep_open(browser: httpx2.AsyncClient, path: str, delay: float) -> None:
    """Refresh a page again and again, as `live.js` does in a browser."""
    await trio.sleep(delay)
    (await browser.get(path)).raise_for_status()
    pause = REFRESH_SECONDS
    while True:
        await trio.sleep(pause)
        answer = (await browser.get(path, headers={"X-Live": "1"})).raise_for_status()
        pause = float(answer.headers["X-Live"])


async def cpu_share(member: Member, seconds: float) -> float:
    """Return the share of one core that the member uses during these seconds."""
    await trio.sleep(SETTLE_SECONDS)
    process = psutil.Process(member.process.pid)
    before, start = process.cpu_times(), time.monotonic()
    await trio.sleep(seconds)
    after = process.cpu_times()
    return (after.user + after.system - before.user - before.system) / (time.monotonic() - start)


async def cost_of_pages(member: Member, address: str, pages: int, seconds: float) -> float:
    """Return the share of a core that these open pages add. The baseline is measured before and
    after."""
    before = await cpu_share(member, seconds)
    limits = httpx2.Limits(max_connections=None, max_keepalive_connections=None)
    browser = httpx2.AsyncClient(base_url=address, timeout=60, limits=limits, cookies=login(address))
    async with browser, trio.open_nursery() as nursery:
        for number in range(pages):
            delay = REFRESH_SECONDS * number / pages
            nursery.start_soon(keep_open, browser, PATHS[number % len(PATHS)], delay)
        open_share = await cpu_share(member, seconds)
        nursery.cancel_scope.cancel()
    after = await cpu_share(member, seconds)
    print(f"CPU of the member: {before:.1%}, {open_share:.1%} with {pages} open pages, then {after:.1%}")
    return open_share - (before + after) / 2


def page_ms(address: str, path: str, repeats: int = REPEATS) -> tuple[float, str]:
    """Return the median time to load a page, and its text."""
    found, text = list[float](), ""
    with httpx2.Client(base_url=address, timeout=60, cookies=login(address)) as browser:
        for _ in range(repeats):
            start = time.perf_counter()
            answer = browser.get(path)
            found.append((time.perf_counter() - start) * 1000)
            text = answer.raise_for_status().text
    return statistics.median(found), text


def slow_pages(address: str, jobs: int) -> list[str]:
    missed: list[str] = []
    for path in PATHS:
        took, _ = page_ms(address, path)
        print(f"{path:28} {took:7.1f} ms with {jobs:,} jobs", flush=True)
        if took > PAGE_MS_GOAL:
            missed.append(f"{path} took {took:.0f} ms; the goal is {PAGE_MS_GOAL:.0f} ms")
    return missed


def slow_search(address: str, jobs: int) -> list[str]:
    took, text = page_ms(address, MISSING, 3)
    print(f"search without a match       {took:7.1f} ms with {jobs:,} jobs")
    missed = [f"the search took {took:.0f} ms"] if took > SEARCH_MS_GOAL else []
    is_told = "Searched back to" in text or "No job matches this search." in text
    return missed if is_told else [*missed, "the search does not say what it covered"]


def measure_reads(member: Member, few: int, many: int) -> list[str]:
    address = address_of(member)
    member.ask("fill", count=few)
    missed = slow_pages(address, few)
    member.ask("fill", count=many - few)
    missed += slow_search(address, many)
    return missed


def main() -> int:
    parser = parser_of(__doc__)
    parser.add_argument("--pages", type=int, default=100)
    parser.add_argument("--rate", type=int, default=1000)
    parser.add_argument("--seconds", type=float, default=15.0)
    parser.add_argument("--jobs", type=int, default=300_000)
    parser.add_argument("--many", type=int, default=1_000_000)
    given = parser.parse_args()
    missed: list[str] = []
    with tempfile.TemporaryDirectory(prefix="quorker-dashboard-", dir=given.folder) as folder:
        with running("dashboard_member.py", [[f"{folder}/busy"]]) as (member,):
            address = address_of(member)
            member.ask("run", rate=given.rate)
            cost = trio.run(cost_of_pages, member, address, given.pages, given.seconds)
            print(f"{given.pages} open pages cost {cost:.1%} of a core")
            if cost > CPU_GOAL:
                missed.append(f"open pages cost {cost:.1%} of a core; the goal is {CPU_GOAL:.0%}")
        with running("dashboard_member.py", [[f"{folder}/large"]]) as (member,):
            missed += measure_reads(member, given.jobs, given.many)
    print("\n".join(f"missed: {each}" for each in missed))
    return int(bool(missed))


if __name__ == "__main__":
    raise SystemExit(main())
