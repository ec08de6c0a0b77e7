"""Runs the notebooks and stores their outputs: `make notebook-outputs`.

The stored outputs are for readers on a code host and on the documentation site. They are kept
small, and contain nothing of the machine that made them. So a widget or a timeline is stored as a
picture, for which Chromium must be installed.
"""

import os
import re
import subprocess
from base64 import b64decode, b64encode
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory

import nbformat
from nbclient import NotebookClient
from PIL import Image

NOTEBOOKS = Path(__file__).resolve().parents[1] / "notebooks"
WIDGET = "application/vnd.jupyter.widget-view+json"
COLOR_CODE = re.compile(r"\x1b\[[\d;]*m")
CELL_FILE = re.compile(r"[\w/.-]*\b\d{4,}\.py")  # IPython names each cell like a temporary file


def smaller_png(encoded: str) -> str:
    """Return the picture with a palette of colors, which needs a fraction of the space."""
    picture, file = Image.open(BytesIO(b64decode(encoded))).convert("RGB"), BytesIO()
    picture.quantize(128, Image.Quantize.MAXCOVERAGE).save(file, "png", optimize=True)
    return b64encode(file.getvalue()).decode()


def screenshot(page: str) -> str:
    with TemporaryDirectory() as folder:
        Path(folder, "page.html").write_text(f'<body style="margin: 0">{page}', encoding="utf-8")
        options = [
            "--headless",
            "--disable-background-networking",
            "--window-size=1100,640",
            "--hide-scrollbars",
        ]
        options += ["--no-sandbox"] if os.geteuid() == 0 else []
        command = ["chromium", *options, f"--user-data-dir={folder}", "--screenshot=page.png", "page.html"]
        subprocess.run(command, cwd=folder, check=True, capture_output=True)
        return b64encode(Path(folder, "page.png").read_bytes()).decode()


def plot_of_widget(client: NotebookClient, model: str) -> str:
    """Return the picture of `explore`, which is its last child."""
    picture = client.widget_state[model]["children"][-1].removeprefix("IPY_MODEL_")
    return client.widget_buffers[picture]["value",]["data"]


def reduce_output(client: NotebookClient, output: nbformat.NotebookNode) -> None:
    data = output.get("data", {})
    if WIDGET in data:
        output.data = {"image/png": smaller_png(plot_of_widget(client, data[WIDGET]["model_id"]))}
    elif "text/html" in data:
        output.data = {"image/png": smaller_png(screenshot(data["text/html"]))}
    elif "image/png" in data:
        data["image/png"] = smaller_png(data["image/png"])
    elif output.output_type == "error":
        output.traceback = [CELL_FILE.sub("cell", COLOR_CODE.sub("", line)) for line in output.traceback]


def store_outputs(path: Path) -> None:
    notebook = nbformat.read(path, as_version=4)
    client = NotebookClient(notebook, record_timing=False, coalesce_streams=True)
    client.execute(cwd=NOTEBOOKS)
    notebook.metadata.pop("widgets", None)
    notebook.metadata.language_info = {"name": "python"}
    for cell in notebook.cells:
        for output in cell.get("outputs", []):
            reduce_output(client, output)
    nbformat.write(notebook, path)


if __name__ == "__main__":
    for each in sorted(NOTEBOOKS.glob("*.ipynb")):
        store_outputs(each)
