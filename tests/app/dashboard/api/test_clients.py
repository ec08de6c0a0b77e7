"""The clients in docs/reference/http-api.md run as written."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import trio

PAGE = (Path(__file__).parents[4] / "docs/reference/http-api.md").read_text()
ADDRESS = "http://127.0.0.1:7790"


def code(language):
    (found,) = re.findall(rf"^```{language}\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    assert ADDRESS in found
    return found


async def output(*command, **env):
    with trio.fail_after(60):
        ran = await trio.run_process(
            command, env=os.environ | env, capture_stdout=True, stderr=subprocess.STDOUT, check=False
        )
    assert ran.returncode == 0, ran.stdout
    return ran.stdout.decode()


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")
@pytest.mark.trio
async def test_javascript_enqueues_and_awaits_a_job(open_dashboard, tmp_path):
    client, token = tmp_path / "client.mjs", "a token of the shop"
    client.write_text(code("js"))
    async with open_dashboard(token) as browser:
        api = f"{str(browser.base_url).rstrip('/')}/api/v1"
        assert await output("node", str(client), JOBS_API=api, JOBS_TOKEN=token) == "Ada\n"


@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
@pytest.mark.trio
async def test_documented_curl_commands_enqueue_a_job_and_list_jobs_and_queues(open_dashboard, tmp_path):
    (tmp_path / "dashboard.token").write_text(token := "a token of the shop")
    async with open_dashboard(token) as browser:
        script = (
            code("sh").replace(ADDRESS, str(browser.base_url).rstrip("/")).replace("\ncurl", "\necho; curl")
        )
        _, *answers = (await output("sh", "-ec", f"cd {tmp_path}; {script}")).splitlines()
        new, page, queues = map(json.loads, answers)
        assert new["id"]
        assert "jobs" in page
        assert "queues" in queues
