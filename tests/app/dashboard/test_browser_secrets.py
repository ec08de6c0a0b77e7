"""Secrets and exported text in a real browser."""

import csv
import json

import pytest
from pydantic import BaseModel, SecretStr

from quorker import NO_RETRY, JobFailed

pytestmark = [pytest.mark.slow, pytest.mark.trio]


class Login(BaseModel):
    user: str
    password: SecretStr


async def test_edit_gives_no_login_another_password_and_shows_no_new_one(shop, open_dashboard, open_chromium):
    used = []

    @shop.task(retry=NO_RETRY)
    async def logins(items: list[Login]) -> None:
        if any(each.user.startswith("bad") for each in items):
            raise ValueError("no such user")
        used.extend((each.user, each.password.get_secret_value()) for each in items)

    async def save(change):
        await page.run(f"""{{
            const area = document.getElementById('args');
            const [items] = JSON.parse(area.value);
            {change};
            area.value = JSON.stringify([items]);
            document.querySelector('[name=requeue]').click();
        }}""")

    async with open_dashboard() as browser, open_chromium() as page:
        job = await logins.aenqueue(
            [Login(user=f"bad-{name}", password=f"PW-{name}") for name in ("ann", "bob")]
        )
        with pytest.raises(JobFailed):
            await job.aresult(timeout=60)
        await page.visit(f"{browser.base_url}/jobs/{job.id}/edit")
        await save("items.shift(); items[0].user = 'bob'")
        await page.wait_for("document.readyState == 'complete' && !!document.querySelector('[role=alert]')")
        assert "not certain" in await page.run("document.querySelector('[role=alert]').innerText")
        await save("items[0].password = 'PW-new'")
        await page.wait_for("document.querySelector('.summary')?.innerText.startsWith('Succeeded')")
        assert used == [("bob", "PW-new")]
        assert "PW-" not in await page.run("document.documentElement.outerHTML")
        assert "PW-" not in (await browser.get("/api/v1/jobs.csv")).text


class Mailbox(BaseModel):
    password: SecretStr | None = None


async def test_value_typed_into_a_secret_field_that_was_null_stays_hidden(
    shop, open_dashboard, open_chromium
):
    used = []

    @shop.task(retry=NO_RETRY)
    async def fetch_mail(mailbox: Mailbox) -> None:
        used.append(mailbox.password.get_secret_value())

    async with open_dashboard() as browser, open_chromium() as page:
        job = await fetch_mail.aenqueue(Mailbox())
        with pytest.raises(JobFailed):
            await job.aresult(timeout=60)
        await page.visit(f"{browser.base_url}/jobs/{job.id}/edit")
        await page.run("""{
            const area = document.getElementById('args');
            area.value = area.value.replace('null', '"PW-new"');
            document.querySelector('[name=requeue]').click();
        }""")
        await page.wait_for("document.querySelector('.summary')?.innerText.startsWith('Succeeded')")
        assert used == ["PW-new"]
        assert "PW-" not in await page.run("document.documentElement.outerHTML")
        assert "PW-" not in (await browser.get(f"/api/v1/jobs/{job.id}")).text


async def test_export_link_gives_a_table_whose_text_stays_text(shop, open_dashboard, open_chromium):
    async with open_dashboard(workers=0) as browser, open_chromium() as page:
        await shop.tasks["welcome"].using(tags=["2024-01-05"], tenant="1E-5").aenqueue(1, name="a;-b")
        await page.visit(f"{browser.base_url}/jobs")
        text = await page.run("fetch(document.querySelector('a[href*=csv]').href).then(it => it.text())")
    (row,) = csv.DictReader(text.splitlines())
    assert (row["tags"], row["tenant"]) == ("'2024-01-05", "'1E-5")
    assert json.loads(row["kwargs"]) == {"name": "a;-b"}
