"""Files with the jobs that match a search."""

from __future__ import annotations

import csv
import io
import json

import pytest

from quorker.dashboard.api.streams import _as_text

API = "/api/v1"


@pytest.mark.parametrize(
    ("text", "cell"),
    [
        ("=1+1", "'=1+1"),
        ("+1", "'+1"),
        ("-1", "'-1"),
        ("@SUM(A1)", "'@SUM(A1)"),
        ("\t=1", "'\t=1"),
        ("\r=1", "'\r=1"),
        ("000000000E053", "'000000000E053"),
        ("0000000000053", "'0000000000053"),
        ("000000000J0FJ", "000000000J0FJ"),
        ("2 apples", "2 apples"),
        ("a;=1+1; @b; c", "a;'=1+1;' @b; c"),
        ("", ""),
    ],
)
def test_exported_text_is_escaped_so_that_spreadsheets_treat_it_as_text(text, cell):
    assert _as_text(text) == cell


@pytest.mark.slow
@pytest.mark.trio
async def test_all_matches_are_exported(shop, open_dashboard):
    async with open_dashboard(workers=0) as browser:
        await shop.aenqueue_many([shop.tasks["welcome"].call(number, name="Zoë") for number in range(1000)])
        await shop.tasks["welcome"].using(tags=["=cmd()"], priority=-5).aenqueue(7, name="x" * 5000)
        await shop.tasks["receipt"].aenqueue(1)
        table = await browser.get(f"{API}/jobs.csv?q=task:welcome")
        assert table.headers["content-disposition"] == "attachment"
        assert table.content.startswith(b"\xef\xbb\xbfid,")  # Excel needs the byte order mark
        rows = list(csv.DictReader(io.StringIO(table.content.decode("utf-8-sig"), newline="")))
        assert len(rows) == 1001
        assert (rows[0]["tags"], rows[0]["priority"]) == ("'=cmd()", "-5")
        assert json.loads(rows[0]["kwargs"]) == {"name": "x" * 5000}
        assert json.loads(rows[-1]["kwargs"]) == {"name": "Zoë"}
        lines = (await browser.get(f"{API}/jobs.jsonl?q=task:welcome")).text.splitlines()
        assert [json.loads(line)["args"] for line in lines[1:]] == [[number] for number in range(1000)][::-1]


@pytest.mark.trio
async def test_export_without_matches_is_empty_and_an_invalid_search_is_refused(open_dashboard):
    async with open_dashboard(workers=0) as browser:
        assert len((await browser.get(f"{API}/jobs.csv")).text.splitlines()) == 1
        assert (await browser.get(f"{API}/jobs.jsonl")).text == ""
        refused = await browser.get(f"{API}/jobs.csv?q=queu:mail")
        assert (refused.status_code, refused.json()["error"]["code"]) == (400, "invalid")
