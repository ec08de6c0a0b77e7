"""Durable jobs in the dashboard, the HTTP API and the command line."""

import json
import shlex
from types import SimpleNamespace

import pytest
import trio

from quorker import NO_RETRY, JobCancelled, JobFailed, Retry, current_job
from quorker.cli import main
from quorker.dashboard.pages.steps import TimeAxis
from quorker_jepsen_like.waiting import poll

HOSTILE = "<img src=x onerror=alert(1)>"


@pytest.fixture
def saga(shop):
    """An order that is charged at the second try, runs a child, and waits for a signal."""
    effects = []

    @shop.step
    async def refund():
        effects.append("refund")

    @shop.step(undo=refund, retry=Retry(delays=[0.05]))
    async def charge():
        effects.append("charge")
        if len(effects) == 1:
            raise OSError("no answer")
        return HOSTILE

    @shop.task(durable=True)
    async def order(commits):
        await charge()
        await (await shop.tasks["welcome"].aenqueue(1)).aresult()
        if commits:
            await current_job.acommit()
        return await current_job.areceive("decision", timeout="1d")

    async def parked(job):
        async def waits():
            kinds = [each.kind for each in await job.asteps() if each.state == "waiting"]
            return job if kinds == ["receive"] and await job.astate() == "Awaiting" else None

        return await poll(waits, "the job waits for its signal", 60)

    async def start(commits=False):
        return await parked(await order.aenqueue(commits))

    return SimpleNamespace(start=start, parked=parked, effects=effects)


def test_step_bars_have_a_minimum_width_and_stay_within_the_time_axis():
    axis = TimeAxis(1000, 2000)
    assert [axis.bar(1000, 0), axis.bar(1500, 1500), axis.bar(2000, 1999)] == [
        (0, 100),
        (49.6, 0.8),
        (99.2, 0.8),
    ]
    assert TimeAxis.of([], 5).bar(5, 5) == (0, 0.8)


def test_long_wait_does_not_squeeze_the_steps_before_it():
    step = SimpleNamespace(kind="step", tries=1, started_wt=1000, ended_wt=3000)
    wait = SimpleNamespace(kind="receive", tries=0, started_wt=3000, ended_wt=0)
    axis = TimeAxis.of([step, wait], now_wt=10**9)
    assert [axis.bar(1000, 3000), axis.bar(3000, 0)] == [(0, 50.4), (49.6, 50.4)]
    assert [axis.breaks(1000, 3000), axis.breaks(3000, 0)] == [[], [74.4]]


@pytest.mark.trio
async def test_failed_step_shows_its_error_and_runs_again(shop, open_embedded, see, press):
    errors, started = [OSError(HOSTILE)], trio.Event()

    @shop.step(retry=NO_RETRY)
    async def pay():
        if errors:
            raise errors.pop()
        started.set()
        await trio.sleep_forever()

    @shop.task(durable=True)
    async def order():
        await current_job.asleep(0)
        await pay()

    async with open_embedded(workers=1) as (browser, _):
        job = await order.aenqueue()
        with pytest.raises(JobFailed):
            await job.aresult()
        last = (await browser.get(f"/api/v1/jobs/{job.id}/steps")).json()["steps"][-1]
        assert (last["state"], last["error"]) == ("failed", f"OSError: {HOSTILE}")
        page = see((await browser.get(f"/jobs/{job.id}")).text)
        assert "img" not in dict(page.tags)
        from_sleep, from_pay = [link for link in page.links() if "requeue-from" in link]
        await press(browser, from_pay)
        await started.wait()
        assert "is running: try again" in (await browser.post(from_sleep)).text
        await job.adelete()


@pytest.mark.trio
async def test_quarantined_job_can_be_cancelled_but_then_not_restored(shop, open_embedded, press):
    @shop.task(durable=True)
    async def order():
        await shop.job(current_job.id).aresult()

    async with open_embedded(workers=1) as (browser, _):
        job = await order.aenqueue()
        with pytest.raises(JobFailed, match="Quarantined"):
            await job.aresult()
        path = f"/jobs/{job.id}"
        assert f"{path}/cancel" in (await browser.get(path)).text
        await press(browser, f"{path}/cancel")
        with pytest.raises(JobCancelled):
            await job.aresult()
        assert f"{path}/restore" not in (await browser.get(path)).text


@pytest.mark.slow
@pytest.mark.trio
async def test_api_lists_the_steps_of_a_durable_job_and_can_signal_requeue_and_cancel_it(saga, open_embedded):
    async with open_embedded(workers=2) as (browser, _):
        job = await saga.start()
        path = f"/api/v1/jobs/{job.id}"
        for _ in range(2):
            sent = await browser.post(f"{path}/signals/other", headers={"Idempotency-Key": "k"})
            assert sent.json() == {"id": job.id, "signal": "other"}
        first = (await browser.get(f"{path}/steps?limit=1")).json()
        assert [(each["place"], each["tries"], each["value"]) for each in first["steps"]] == [
            ("charge#1", 2, HOSTILE)
        ]
        assert first["unread_signals"] == {"other": 1}
        rest = (await browser.get(f"{path}/steps?after={first['next']}")).json()
        assert ([each["kind"] for each in rest["steps"]], rest["next"]) == (["command", "job", "receive"], "")

        assert (await browser.post(f"{path}/signals/decision", content="yes")).status_code == 400
        for place, status in (("", 400), ("charge", 409), ("charge#1", 200)):
            assert (await browser.post(f"{path}/requeue", params={"from_step": place})).status_code == status
        await saga.parked(job)
        assert (await browser.post(f"{path}/cancel")).json()["changed"]
        with pytest.raises(JobCancelled):
            await job.aresult()
        assert saga.effects == ["charge"] * 3 + ["refund"]
        assert (await browser.get(f"{path}/steps")).json()["steps"][3]["state"] == "abandoned"
        assert (await browser.post(f"{path}/signals/decision", json=True)).status_code == 409
        assert "requeue-from" not in (await browser.get(f"/jobs/{job.id}")).raise_for_status().text
        assert (await browser.get("/api/v1/jobs/nothing/steps")).status_code == 404


@pytest.mark.slow
@pytest.mark.trio
async def test_command_line_lists_the_steps_of_a_durable_job_and_can_requeue_and_signal_it(
    shop, saga, tmp_path, capsys
):
    async def run(line, code=0):
        ended = await trio.to_thread.run_sync(main, [*shlex.split(line), "--address", node.address])
        printed = capsys.readouterr()
        assert ended == code, printed
        return printed.out + printed.err

    async with shop.node(tmp_path, profile="fast") as node:
        job = await saga.start()
        assert "it is Awaiting" in await run(f"job cancel {job.id} --state enqueued", 1)
        assert "for signal decision until" in await run(f"job steps {job.id}")
        assert "Did you mean 'charge#1'" in await run(f"job requeue {job.id} --from-step charge --dry-run", 1)
        assert "would run 4 steps" in await run(f"job requeue {job.id} --from-step charge#1 --dry-run")
        assert "one job id" in await run("job requeue --state failed --from-step charge#1", 2)
        await run(f"job requeue {job.id} --from-step charge#1")
        await run(f"job signal {job.id} decision -5")
        assert (await job.aresult(), saga.effects) == (-5, ["charge"] * 3)
        assert [each["what"] for each in json.loads(await run("audit -o json"))] == [
            f"Signal: decision to job {job.id}",
            f"Requeue: job {job.id} from step charge#1",
        ]
        committed = await saga.start(commits=True)
        assert "passed its commit" in await run(f"job cancel {committed.id}", 1)


@pytest.mark.slow
@pytest.mark.trio
async def test_browser_shows_the_steps_of_a_durable_job_and_can_requeue_and_signal_it(
    saga, open_dashboard, open_chromium
):
    async def click(selector, then):
        await page.run(f"document.querySelector({selector!r}).click()")
        await page.wait_for(
            f"document.readyState == 'complete' && document.body.innerText.includes({then!r})"
        )

    async with open_dashboard() as browser, open_chromium() as page:
        job = await saga.start()
        await page.visit(f"{browser.base_url}/jobs/{job.id}")
        # A slow machine can make the wait long enough to be drawn with a break.
        bars = "[...document.querySelectorAll('.span rect:not(.break)')].filter(bar => bar.getBBox().width)"
        assert await page.run(f"{bars}.map(bar => bar.classList[0])") == [
            "tries",
            "ran",
            "child",
            "child",
            "wait",
        ]
        assert (await page.run("document.images.length"), page.errors) == (0, [])

        await click(".steps .act a", "forgets the 4 steps")
        await click(".ask button", "Requeued from that step")
        await saga.parked(job)
        await page.visit(f"{browser.base_url}/jobs/{job.id}")
        await click(".steps .main", "Send a signal")
        for value, answer in (("yes", "not valid JSON"), ('{"by": "ada"}', "The signal is sent")):
            await page.run(f"document.getElementById('value').value = {value!r}")
            await click(".ask button", answer)
        assert (await job.aresult(), saga.effects) == ({"by": "ada"}, ["charge"] * 3)


@pytest.mark.slow
@pytest.mark.trio
async def test_failed_job_with_steps_counts_its_runs_and_says_why_it_cannot_be_edited(
    shop, open_dashboard, see
):
    @shop.task(durable=True, retry=NO_RETRY)
    async def refuse():
        await current_job.areceive("decision", timeout="1d")
        raise ValueError("refused")

    async def waits():
        return await job.astate() == "Awaiting" or None

    async with open_dashboard() as browser:
        job = await refuse.aenqueue()
        await poll(waits, "the wait")
        await job.asignal("decision")
        with pytest.raises(JobFailed):
            await job.aresult(60)
        text = see((await browser.get(f"/jobs/{job.id}")).text).text
    assert "newest first Run 3" in text  # The last run undoes the steps.
    assert "after 3 runs" in text
    assert "cannot be edited, because it has recorded steps" in text
