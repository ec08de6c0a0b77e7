"""Files with the jobs that match a search."""

import csv
import io
import json

import pytest

from quorker.dashboard.api.spreadsheets import json_cell, text_cell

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
    assert text_cell(text) == cell


@pytest.mark.parametrize(
    "text",
    [
        *("2024-01-05", "2024-01-05T12:00:00", "2024-01-05 12:00:00Z", "3/4", "1 1/2", "12:30", "5 PM"),
        *("Jan 5", "SEPT2", "5. März 2024", "Friday, January 5, 2024", "2024年1月5日"),
        *("1E-5", "(5)", "5%", "$5", "5 €", "CHF 5", "5 kr", "R$5", " 5", "1 000", "5-"),
        *("TRUE", "wahr", "#N/A", " =1+1", "'quoted'"),
    ],
)
def test_text_that_looks_like_a_value_stays_text(text):
    assert text_cell(text) == f"'{text}"


@pytest.mark.parametrize("text", ["customer-17", "eu-1", "v2", "May", "0000000001A2Z", "no host 10.0.0.1"])
def test_ordinary_text_is_exported_unchanged(text):
    assert text_cell(text) == text


@pytest.mark.parametrize("value", [["a;-b"], {"a; =1": ";@x"}, "a\\;+1", [1, 2], ["2024-01-05"]])
def test_exported_json_keeps_its_value_and_has_no_formula_after_a_semicolon(value):
    assert json.loads(json_cell(value)) == value
    assert ";" not in json_cell(value)


@pytest.mark.slow
@pytest.mark.trio
async def test_all_matches_are_exported(shop, open_dashboard):
    async with open_dashboard(workers=0) as browser:
        await shop.aenqueue_many([shop.tasks["welcome"].call(number, name="Zoë") for number in range(1000)])
        await shop.tasks["welcome"].using(tags=["=cmd()"], priority=-5).aenqueue("a;-b", name="x" * 5000)
        await shop.tasks["receipt"].aenqueue(1)
        table = await browser.get(f"{API}/jobs.csv?q=task:welcome")
        assert table.headers["content-disposition"] == "attachment"
        assert table.content.startswith(b"\xef\xbb\xbfid,")  # Excel needs the byte order mark
        rows = list(csv.DictReader(io.StringIO(table.content.decode("utf-8-sig"), newline="")))
        assert len(rows) == 1001
        assert (rows[0]["tags"], rows[0]["priority"]) == ("'=cmd()", "-5")
        assert json.loads(rows[0]["kwargs"]) == {"name": "x" * 5000}
        assert json.loads(rows[0]["args"]) == ["a;-b"]
        assert rows[0]["created (UTC)"][0].isdigit()  # This column is meant to be a date.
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
