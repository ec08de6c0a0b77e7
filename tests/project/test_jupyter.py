"""A notebook's widget in real JupyterLab, in a real browser."""

import json
import os
import subprocess
import sys
from pathlib import Path

import nbformat
import pytest

from quorker_jepsen_like.waiting import PROCESS_PATIENCE_SECONDS, poll

pytestmark = [pytest.mark.slow, pytest.mark.trio]

NOTEBOOK = Path(__file__).resolve().parents[2] / "notebooks/2_a_partition.ipynb"
PLOT = "document.querySelector('img.widget-image')"
PIXELS = f"fetch({PLOT}.src).then(plot => plot.bytes()).then(bytes => bytes.join())"


@pytest.fixture
def jupyter(tmp_path):
    """Serves the notebook up to its widget, and stays away from the user's own Jupyter files."""
    notebook = nbformat.read(NOTEBOOK, as_version=4)
    sources = [cell.source for cell in notebook.cells if cell.cell_type == "code"]
    code = "\n".join([sources[0], *(source for source in sources if source.startswith("explore("))])
    notebook.cells = [nbformat.v4.new_code_cell(code)]
    nbformat.write(notebook, tmp_path / NOTEBOOK.name)
    folders = ("JUPYTER_CONFIG_DIR", "JUPYTER_DATA_DIR", "JUPYTER_RUNTIME_DIR", "IPYTHONDIR")
    options = ["--no-browser", "--allow-root", "--ip=127.0.0.1", "--port=0", "--expose-app-in-browser"]
    options += [
        "--LabApp.extension_manager=readonly",
        "--LabApp.news_url=None",
    ]  # no requests to the internet
    with subprocess.Popen(
        [sys.executable, "-m", "jupyterlab", *options],
        cwd=tmp_path, env=os.environ | dict.fromkeys(folders, str(tmp_path)),
        stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
    ) as server:  # fmt: skip
        yield tmp_path / f"jpserver-{server.pid}.json"
        server.terminate()


async def test_moving_a_slider_in_a_notebook_changes_its_plot(jupyter, open_chromium):
    async def details():
        return json.loads(jupyter.read_text() or "null") if jupyter.exists() else None

    async with open_chromium() as page:
        server = await poll(details, "JupyterLab listens", PROCESS_PATIENCE_SECONDS)
        await page.call(
            "Page.navigate", url=f"{server['url']}lab/tree/{NOTEBOOK.name}?token={server['token']}"
        )
        context = "window.jupyterapp?.shell.currentWidget?.sessionContext"
        await page.wait_for(f"{context}?.session?.kernel?.status == 'idle'")
        await page.run("jupyterapp.commands.execute('notebook:run-all-cells').then(() => null)")
        await page.wait_for(f"{PLOT}?.naturalWidth")
        before, address = await page.run(PIXELS), await page.run(f"{PLOT}.src")

        await page.run(
            "[...document.querySelectorAll('.noUi-base')].at(-1).scrollIntoView({block: 'center'})"
        )
        box = await page.run(
            "[...document.querySelectorAll('.noUi-base')].at(-1).getBoundingClientRect().toJSON()"
        )
        place = {"x": box["x"] + box["width"] / 3, "y": box["y"] + box["height"] / 2}
        for kind in ("mousePressed", "mouseReleased"):
            await page.call("Input.dispatchMouseEvent", type=kind, button="left", clickCount=1, **place)
        await page.wait_for(f"{PLOT}.src != {address!r} && {PLOT}.naturalWidth")
        assert await page.run(PIXELS) != before
