"""A confirmation names all that will change, and the answer says what did."""

import io
import json
import shlex
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

import pytest
import trio

from quorker import NO_RETRY, JobFailed, current_job
from quorker.admin import bulk, history, reads, rules, side_effects
from quorker.cli import main
from quorker_core.jobs.schedules.commands import SuspendRecurring
from quorker_jepsen_like.waiting import poll
from tests.app.dashboard.conftest import Seen, dashboard_of

pytestmark = [pytest.mark.trio, pytest.mark.slow]


class ReadTimeoutError(Exception):
    pass


@pytest.fixture
def open_cluster(shop, tmp_path, capsys):
    """A member with its dashboard. `text(path)` reads a page, and `run(line)` runs a command."""

    @asynccontextmanager
    async def opening():
        async def text(path):
            return Seen((await browser.get(path)).text).text

        async def run(line, expected=0):
            code = await trio.to_thread.run_sync(main, [*shlex.split(line), "--address", node.address])
            printed = capsys.readouterr()
            assert code == expected, printed
            return printed.out + printed.err

        async with (
            shop.node(tmp_path / "data", listen="127.0.0.1:0", profile="fast") as node,
            dashboard_of(node.address) as browser,
        ):
            yield SimpleNamespace(browser=browser, text=text, run=run, connection=node.connection)

    return opening


async def failed(job):
    with suppress(JobFailed):
        await job.aresult(timeout=60)
    assert await job.astate() == "Failed"
    return job


async def test_links_of_a_group_of_failures_select_exactly_that_group(shop, open_cluster):
    errors = [TimeoutError()] * 3 + [ReadTimeoutError()] * 2 + [RuntimeError("charged, then TimeoutError")]

    @shop.task(retry=NO_RETRY)
    async def charge(number):
        raise errors[number]

    async with open_cluster() as cluster:
        jobs = [await failed(await charge.aenqueue(number)) for number in range(6)]
        for path, count in (("/", 2), ("/jobs?q=state:failed", 1), (f"/jobs/{jobs[0].id}", 1)):
            links = Seen((await cluster.browser.get(path)).text).links()
            of_group = [link for link in links if "%3ATimeoutError" in link]
            assert len(of_group) == count
            for link in of_group:
                assert ("Requeue 3 jobs" if "requeue" in link else "3 failed jobs") in await cluster.text(
                    link
                )
        assert "2 more jobs failed with it" in await cluster.text(f"/jobs/{jobs[0].id}")
        assert "6 failed or succeeded jobs" in await cluster.text("/jobs?q=state:failed state:succeeded")


async def test_requeue_from_a_step_names_the_signals_that_are_used_again(shop, open_cluster):
    @shop.step(retry=NO_RETRY)
    async def ship(amount):
        raise ValueError(amount)

    @shop.task(durable=True, retry=NO_RETRY)
    async def order():
        await ship(await current_job.areceive("paid"))

    warning = "receives 1 signal again, and does not wait for a new value: paid = 13"
    async with open_cluster() as cluster:
        job = await order.aenqueue()
        await job.asignal("paid", 13)
        await failed(job)
        assert warning in await cluster.text(f"/jobs/{job.id}/requeue-from?step=receive:paid%231")
        later = await cluster.text(f"/jobs/{job.id}/requeue-from?step=ship%231")
        assert ("forgets the 1 step" in later, "signal again" in later) == (True, False)
        for option in ("--dry-run", ""):
            assert warning in await cluster.run(f"job requeue {job.id} --from-step receive:paid#1 {option}")


async def test_resume_says_that_a_schedule_is_suspended(shop, open_cluster, press):
    async with open_cluster() as cluster:
        await shop.schedules.aset("nightly", shop.tasks["welcome"].call(1), cron="0 3 * * *")
        assert "suspended" not in await cluster.run("cron resume nightly")
        row = await reads.run(cluster.connection, reads.recurring_job("nightly"))
        await cluster.connection.submit(SuspendRecurring("nightly", row.revision))
        remedy = "a member or a worker whose code declares it"
        printed = await cluster.run("cron resume nightly")
        assert "it was not paused; but it is suspended" in printed
        assert remedy in printed
        await cluster.run("cron pause nightly")
        shown = await press(cluster.browser, "/recurring/resume", name="nightly")
        assert "is not paused, but it is suspended" in shown
        assert remedy in shown


# Continuations ----------------------------------------------------------------------------------


async def chains(shop, count):
    """Failed jobs, each with a continuation that has a continuation of its own."""
    welcome = shop.tasks["welcome"]
    parents = [await failed(await shop.tasks["receipt"].aenqueue(number)) for number in range(count)]
    for parent in parents:
        await welcome.using(after=await welcome.using(after=parent).aenqueue(1)).aenqueue(2)
    return parents


async def test_command_line_names_the_continuations_of_deleted_jobs(shop, open_cluster):
    async with open_cluster() as cluster:
        first, *_ = await chains(shop, 3)
        cleanup = await shop.tasks["welcome"].using(after=first, on="deleted").aenqueue(3)
        asked = await cluster.run("job delete --state failed", 2)
        assert "delete 3 jobs, which also deletes 6 continuations and starts 1 continuation:" in asked
        assert "7 jobs;" in await cluster.run("job cancel --state awaiting --dry-run")
        done = await cluster.run(f"job delete {first.id}")
        assert "deleted: also deleted 2 continuations and started 1 continuation" in done
        await cleanup.aresult(timeout=60)
        done = await cluster.run("job delete --state failed --yes")
        assert done == "deleted 2 jobs, and also deleted 4 continuations\n"
        assert len(json.loads(await cluster.run("job ls --state deleted -o json"))) == 9
        assert "2 jobs (also deleted 4 continuations)" in await cluster.run("audit")


async def test_api_names_the_continuations_of_a_bulk_delete(shop, open_cluster):
    async with open_cluster() as cluster:
        await chains(shop, 2)
        answer = await cluster.browser.post("/api/v1/jobs/delete", json={"q": "state:failed", "at_most": 2})
        assert answer.json()["changed"] == 2
        assert answer.json()["warnings"] == ["this call also deleted 4 continuations"]


async def test_purge_names_continuations_and_admits_an_incomplete_count(shop, open_cluster, monkeypatch):
    welcome = shop.tasks["welcome"]
    async with open_cluster() as cluster:
        for number in range(3):
            await welcome.using(after=await welcome.using(queue="idle").aenqueue(number)).aenqueue(number)
        assert "which also deletes 3 continuations" in await cluster.run("queue purge idle", 2)
        monkeypatch.setattr(side_effects, "EFFECTS_MAX", 2)
        assert "which also deletes at least 2 continuations" in await cluster.run("queue purge idle", 2)


async def submit(cluster, html, **fields):
    """Send the form of a page as a browser would, and return the next page."""
    tags = Seen(html[html.index('<form class="ask"') :].partition("</form>")[0]).tags
    data = {attrs["name"]: attrs.get("value", "") for tag, attrs in tags if tag == "input"}
    own = {"Sec-Fetch-Site": "same-origin"}
    answer = await cluster.browser.post(tags[0][1]["action"], data=data | fields, headers=own)
    if answer.is_redirect:
        answer = await cluster.browser.get(answer.headers["location"])
    return Seen(answer.text)


async def test_pages_name_the_continuations_of_deleted_jobs_in_all_steps(shop, open_cluster, monkeypatch):
    monkeypatch.setattr(bulk, "STEP_SECONDS", 0)
    monkeypatch.setattr(bulk, "ROWS_AT_A_TIME", 1)
    async with open_cluster() as cluster:
        first, *_ = await chains(shop, 3)
        asked = (await cluster.browser.get(f"/jobs/{first.id}/delete")).text
        assert "This also deletes 2 continuations." in asked
        assert "Deleted. That also deleted 2 continuations." in (await submit(cluster, asked)).text
        asked = (await cluster.browser.get("/jobs/*/delete?all=on&q=state:failed")).text
        assert "This also deletes 4 continuations." in asked
        done = await submit(cluster, asked)
        assert "Deleted 1 of 2 jobs That also deleted 2 continuations." in done.text
        while "Continue" in done.text:
            done = await submit(cluster, done.html)
        assert "Deleted 2 jobs That also deleted 4 continuations." in done.text


async def test_confirmation_of_a_restore_says_that_continuations_return_too(shop, open_cluster):
    async with open_cluster() as cluster:
        await chains(shop, 2)
        await cluster.run("job delete --state failed --yes")
        asked = (await cluster.browser.get("/jobs/*/restore?all=on&q=state:deleted task:receipt")).text
        assert "Restore 2 jobs" in asked
        assert "also restores the continuations that were deleted with them" in asked
        assert "Restored 6 jobs" in (await submit(cluster, asked)).text


async def test_selected_continuation_counts_once_and_not_as_changed_meanwhile(shop, open_cluster):
    welcome = shop.tasks["welcome"]
    async with open_cluster() as cluster:
        parent = await welcome.using(queue="idle").aenqueue(1)
        child = await welcome.using(after=parent).aenqueue(2)
        asked = (await cluster.browser.get(f"/jobs/*/cancel?id={parent.id}&id={child.id}")).text
        done = (await submit(cluster, asked)).text
        assert "Cancelled 2 jobs" in done
        assert "meanwhile" not in done
        assert "continuation" not in asked + done


async def test_confirmation_leaves_out_selected_jobs_that_cannot_change(shop, open_cluster):
    async with open_cluster() as cluster:
        ended = await failed(await shop.tasks["receipt"].aenqueue(1))
        later = await shop.tasks["welcome"].using(delay="1h").aenqueue(1)
        assert "Nothing to delete" in await cluster.text(f"/jobs/*/delete?id={later.id}")
        asked = (await cluster.browser.get(f"/jobs/*/delete?id={ended.id}&id={later.id}")).text
        assert "Delete 1 job Those that you selected, without 1 job whose state" in Seen(asked).text
        done = (await submit(cluster, asked)).text
        assert ("Deleted 1 job" in done, "meanwhile" in done) == (True, False)


@pytest.mark.parametrize(
    "path", ["/jobs/{}/delete", "/jobs/*/delete?id={}", "/jobs/*/delete?all=on&q=state:failed"]
)
async def test_confirmation_is_stale_after_a_continuation_was_added(shop, open_cluster, path):
    async with open_cluster() as cluster:
        (parent,) = await chains(shop, 1)
        asked = (await cluster.browser.get(path.format(parent.id))).text
        late = await shop.tasks["welcome"].using(after=parent).aenqueue(3)
        assert "the form was out of date" in (await submit(cluster, asked)).text
        assert (await parent.astate(), await late.astate()) == ("Failed", "Awaiting")
        asked = (await cluster.browser.get(path.format(parent.id))).text
        assert "also deleted 3 continuations" in (await submit(cluster, asked)).text


async def test_confirmation_names_the_callbacks_of_a_batch(shop, open_cluster):
    welcome = shop.tasks["welcome"]
    async with open_cluster() as cluster:
        async with shop.batch(
            "import", then=welcome.call(1), on_failure=shop.tasks["receipt"].call(2)
        ) as batch:
            job = await welcome.using(queue="idle", batch=batch).aenqueue(3)
        for path in (f"/batches/{batch.id}/cancel", f"/jobs/{job.id}/cancel"):
            asked = await cluster.text(path)
            assert "These callbacks do not run: welcome." in asked
            assert "no job of the batch is pending: receipt." in asked
        await submit(cluster, (await cluster.browser.get(path)).text)
        await failed(batch.callbacks[1])
        assert await batch.callbacks[0].astate() in ("Awaiting", "Deleted")


async def test_confirmation_counts_the_children_of_a_durable_job(shop, open_cluster):
    children = []

    @shop.task(durable=True)
    async def order():
        children[:] = [await shop.tasks["welcome"].using(queue="idle").aenqueue(each) for each in range(2)]
        await current_job.areceive("paid")

    async def has_children():
        return children or None

    async with open_cluster() as cluster:
        job = await order.aenqueue()
        await poll(has_children, "the children exist", 60)
        assert "This also cancels 2 child jobs." in await cluster.text(f"/jobs/{job.id}/cancel")


async def test_cancel_of_a_batch_names_the_jobs_outside_of_it(shop, open_cluster):
    welcome = shop.tasks["welcome"]
    async with open_cluster() as cluster:
        async with shop.batch("import") as batch:
            job = await welcome.using(delay="1h", batch=batch).aenqueue(1)
        await welcome.using(after=job).aenqueue(2)
        stale = (await cluster.browser.get(f"/batches/{batch.id}/cancel")).text
        await welcome.using(after=job, on="deleted").aenqueue(3)
        assert "the form was out of date" in (await submit(cluster, stale)).text
        effects = "also deletes 1 continuation and starts 1 continuation"
        assert f"which {effects};" in await cluster.run(f"batch cancel {batch.id} --dry-run")
        asked = (await cluster.browser.get(f"/batches/{batch.id}/cancel")).text
        assert f"This {effects}." in asked
        done = (await submit(cluster, asked)).text
        assert "1 job deleted. That also deleted 1 continuation and started 1 continuation." in done


async def test_deleted_successes_keep_their_batch_and_are_not_offered_for_restoring(shop, open_cluster):
    welcome = shop.tasks["welcome"]
    async with open_cluster() as cluster:
        async with shop.batch("import", then=welcome.using(queue="idle").call(0)) as batch:
            early = await welcome.using(batch=batch).aenqueue(1)
            late = await welcome.using(delay="1h", batch=batch).aenqueue(2)
        await early.aresult(timeout=60)
        warning = "This also removes 1 result that another job may still need."
        assert warning in await cluster.text(f"/jobs/{early.id}/delete")
        asked = (await cluster.browser.get("/jobs/*/delete?all=on&q=state:succeeded")).text
        assert warning in asked
        assert "to restore" not in (await submit(cluster, asked)).text
        await late.arequeue()
        assert (await batch.await_ended(timeout=60)).succeeded == 2
        assert await batch.callbacks[0].astate() == "Enqueued"
        await batch.callbacks[0].adelete()
        asked = (await cluster.browser.get("/jobs/*/restore?all=on&q=state:deleted")).text
        assert "Restore 1 job " in Seen(asked).text
        assert "1 job had succeeded, and can only be requeued" in Seen(asked).text
        assert "would restore 1 job;" in await cluster.run("job restore --state deleted --dry-run")
        assert "Restored 1 job" in (await submit(cluster, asked)).text


@pytest.mark.parametrize("search", ["state:failed,scheduled", "-task:other"])
async def test_all_that_match_names_the_states_that_it_leaves_out(shop, open_cluster, search):
    async with open_cluster() as cluster:
        await failed(await shop.tasks["receipt"].aenqueue(1))
        await shop.aenqueue_many(shop.tasks["welcome"].using(delay="1h").call(each) for each in range(2))
        asked = await cluster.text(f"/jobs/*/delete?all=on&q={search}")
        assert "leaves out the matching jobs whose state does not allow it: 2 scheduled." in asked


async def test_job_past_its_commit_is_left_out_of_a_cancel_and_can_be_deleted(shop, open_cluster):
    @shop.task(durable=True)
    async def order():
        await current_job.acommit()
        await current_job.areceive("paid")

    async def waits():
        return await job.astate() == "Awaiting" or None

    why = "1 durable job cannot be cancelled after a commit"
    async with open_cluster() as cluster:
        job = await order.aenqueue()
        await poll(waits, "the job waits", 60)
        await shop.tasks["welcome"].using(delay="1h").aenqueue(1)
        assert "would cancel 1 job;" in await cluster.run(
            "job cancel --state awaiting --state scheduled --dry-run"
        )
        asked = (await cluster.browser.get("/jobs/*/cancel?all=on&q=")).text
        assert ("Cancel 1 job " in Seen(asked).text, why in Seen(asked).text) == (True, True)
        done = (await submit(cluster, asked)).text
        assert ("Cancelled 1 job" in done, why in done, "meanwhile" in done) == (True, True, False)
        assert "Delete…" in await cluster.text(f"/jobs/{job.id}")
        await submit(cluster, (await cluster.browser.get(f"/jobs/{job.id}/delete")).text)
        assert await job.astate() == "Deleted"


# Settings ---------------------------------------------------------------------------------------


async def fill_history(shop, cluster):
    await cluster.run("history set --memory-jobs 0")

    async def on_disk():
        jobs = await shop.aenqueue_many([shop.tasks["welcome"].call(number) for number in range(20)])
        for job in jobs:
            await job.aresult(timeout=60)
        return await jobs_on_disk(cluster) or None

    await poll(on_disk, "jobs are in the history", 60)


async def jobs_on_disk(cluster):
    return (await reads.run(cluster.connection, history.status())).jobs


async def test_terminal_asks_before_a_setting_deletes_jobs(shop, open_cluster, monkeypatch):
    def answer(text):
        terminal = io.StringIO(text)
        terminal.isatty = lambda: True
        monkeypatch.setattr("sys.stdin", terminal)

    async with open_cluster() as cluster:
        await fill_history(shop, cluster)
        await chains(shop, 1)
        answer("n\nn\n")
        assert "?" not in await cluster.run("history set --max-mib 5")
        assert "All of them are deleted at once" in await cluster.run("history set --max-mib 0", 1)
        assert "jobs, which is above the new limit" in await cluster.run("store set --max-jobs 2", 1)
        assert await jobs_on_disk(cluster) > 0
        answer("y\n")
        assert "of 0 MiB" in await cluster.run("history set --max-mib 0")


async def test_command_line_lists_the_defaults_of_tenants_and_removes_one_setting(shop, open_cluster):
    async with open_cluster() as cluster:
        for name in ("*", "a", "b"):
            await cluster.run(f"tenant set '{name}' --concurrency 2 --waiting-max 5")
        names = []
        after = ""
        while after or not names:
            page = await reads.run(cluster.connection, rules.tenants_and_defaults(1, after))
            names += [row.name for row in page]
            after = page.after
        assert names == ["*", "a", "b"]
        assert "its waiting-max is removed" in await cluster.run("tenant reset '*' --only waiting-max")
        defaults = json.loads(await cluster.run("tenant ls -o json"))[0]
        assert (defaults["name"], defaults["concurrency"], defaults["waiting_max"]) == ("*", 2, None)
        await cluster.run("limit set export --concurrency 2 --rate 2/s --burst 5")
        await cluster.run("limit reset export --only rate")
        assert (await cluster.run("limit rules")).split()[-5:] == ["export", "2", "-", "-", "no"]
        assert "name concurrency, rate" in await cluster.run("limit reset export --only weight", 2)


async def test_rule_form_keeps_a_burst_and_removes_a_cleared_setting(shop, open_cluster):
    async def change(**fields):
        shown = await submit(cluster, (await cluster.browser.get("/limits/rule?name=export")).text, **fields)
        return shown.text, await reads.run(cluster.connection, rules.own_settings(rules.LIMIT, "export"))

    async with open_cluster() as cluster:
        await cluster.run("limit set export --concurrency 3 --rate 2/s --burst 5")
        assert (await change(rate="1/s"))[1] == {"concurrency": 3, "rate": "1/s", "burst": 5}
        assert "No setting was changed" in (await change())[0]
        assert '"Jobs that may run at a time" is 0: must be' in (await change(concurrency="0"))[0]
        assert "\"Rate, such as 10/s or 1/30s\" is 'x': write" in (await change(rate="x"))[0]
        assert (await change(concurrency="", burst="4"))[1] == {"rate": "1/s", "burst": 4}
        assert (await change(concurrency="2", rate=""))[1] == {"concurrency": 2}
        asked = (await cluster.browser.get("/limits/reset?name=export")).text
        assert "Jobs that may run at a time: 2" in Seen(asked).text
        assert "The rule is removed" in (await submit(cluster, asked)).text
        await shop.tenants.aset("*", concurrency=2)
        assert "* defaults" in await cluster.text("/tenants")


async def test_forms_of_settings_come_back_with_the_error_and_the_values(open_cluster):
    async with open_cluster() as cluster:
        form = (await cluster.browser.get("/store")).text
        refused = await submit(cluster, form, max_jobs="2,000,000", succeeded_ttl_ms="30")
        assert "add a unit, as in 30s, 30h or 30d" in refused.text
        assert "now 2000000 " in (await submit(cluster, refused.html, succeeded_ttl_ms="30d")).text
        own = {"Sec-Fetch-Site": "same-origin"}
        for path, fields in {
            "/store/history": {"max_bytes": "2,5"},
            "/store/history/rule": {"scope": "task", "name": "ping", "keep_ms": "30"},
            "/cluster/add": {"member": "1", "address": "127.0.0.1:1"},
        }.items():
            answer = await cluster.browser.post(path, data=fields, headers=own)
            assert answer.status_code in (400, 409)
            assert all(f'value="{value}"' in answer.text for value in fields.values())
            assert (f'action="{path}"' in answer.text, "/audit" in Seen(answer.text).links()) == (True, True)


async def test_browser_confirms_a_delete_with_continuations_and_a_limit_that_deletes(
    shop, open_cluster, open_chromium
):
    async def wait_for(text):
        await page.wait_for(
            f"document.readyState == 'complete' && document.body.innerText.includes({text!r})"
        )

    async def click(selector, then):
        await page.run(f"document.querySelector({selector!r}).click()")
        await wait_for(then)

    async with open_cluster() as cluster, open_chromium() as page:
        await chains(shop, 3)
        await page.visit(f"{cluster.browser.base_url}/jobs/*/delete?all=on&q=state:failed")
        await wait_for("This also deletes 6 continuations")
        await click(".ask button", "That also deleted 6 continuations")

        await fill_history(shop, cluster)
        await page.visit(f"{cluster.browser.base_url}/store/history")
        await page.run("document.getElementById('max_bytes').value = 0")
        await click(".ask button", "All of them are deleted at once")
        assert await jobs_on_disk(cluster) > 0
        await click(".ask button", "no finished jobs on disk")
        assert page.errors == []


@pytest.mark.parametrize("kind", [rules.TENANT, rules.LIMIT])
async def test_new_rule_with_the_name_of_an_existing_rule_says_so(open_cluster, kind):
    async def add(concurrency):
        form = (await cluster.browser.get(f"{kind.path}/rule")).text
        return await submit(cluster, form, name="export", concurrency=concurrency)

    async with open_cluster() as cluster:
        assert "The rule is set" in (await add("2")).text
        refused = await add("7")
        assert "'export' exists already: go back and change that rule" in refused.text
        assert await reads.run(cluster.connection, rules.own_settings(kind, "export")) == {"concurrency": 2}
        assert "The rule is set" in (await submit(cluster, refused.html, name="import")).text
