"""Runs the notebooks and stores their outputs: `make notebook-outputs`. As arguments, this script
takes the notebooks to run instead of all.

The stored outputs are for readers on a code host and on the documentation site. They are kept
small, and contain nothing of the machine that made them. So a widget or a timeline is stored as a
picture, for which Chromium must be installed.
"""

import os
import re
import subprocess
import sys
from base64 import b64decode, b64encode
from io import BytesIO
from math import dist
from pathlib import Path
from tempfile import TemporaryDirectory

import nbformat
import numpy as np
from nbclient import NotebookClient
from PIL import Image

NOTEBOOKS = Path(__file__).resolve().parents[1] / "notebooks"
WIDGET = "application/vnd.jupyter.widget-view+json"
COLORS_MAX = 96
AREA_PIXELS = 1_000  # A color with fewer pixels is a line or the edge of a letter.
COLOR_CODE = re.compile(r"\x1b\[[\d;]*m")
CELL_FILE = re.compile(r"[\w/.-]*\b\d{4,}\.py")  # IPython names each cell like a temporary file
PROGRESS_LINES = re.compile(r"((no failure up to seed \d+:|\d+ of \d+ pairs and calls in) .*\n)+")


def smaller_png(encoded: str) -> str:
    """Return the picture with a palette, which needs a fraction of the space. The palette has the
    most frequent colors that can be told apart, so that areas keep their exact color."""
    picture, file, colors = Image.open(BytesIO(b64decode(encoded))).convert("RGB"), BytesIO(), []
    for count, color in sorted(picture.getcolors(1 << 24), reverse=True):
        apart = 5 if count > AREA_PIXELS else 16
        if len(colors) < COLORS_MAX and all(dist(color, other) > apart for other in colors):
            colors.append(color)
    # `Image.quantize` finds the nearest color only roughly, and would tint a white background.
    packed, pixels = np.unique(np.asarray(picture) @ [1 << 16, 1 << 8, 1], return_inverse=True)
    distinct = packed[:, None, None] >> [16, 8, 0] & 255
    nearest = ((distinct - colors) ** 2).sum(axis=2).argmin(axis=1).astype(np.uint8)
    small = Image.frombytes("P", picture.size, nearest[pixels].tobytes())
    small.putpalette([part for color in colors for part in color])
    small.save(file, "png", optimize=True)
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


def without_progress(client: NotebookClient, outputs: list[nbformat.NotebookNode]) -> list:
    """A sweep removes its bar when it ends, but the bar's output stays in the cell. Whether a
    search prints lines about its progress depends on the speed of the machine."""

    def is_bar(output: nbformat.NotebookNode) -> bool:
        widget = output.get("data", {}).get(WIDGET)
        children = client.widget_state[widget["model_id"]].get("children", []) if widget else []
        states = (client.widget_state[each.removeprefix("IPY_MODEL_")] for each in children)
        return any("bar_style" in state for state in states)

    def is_progress(output: nbformat.NotebookNode) -> bool:
        return output.get("name") == "stderr" and PROGRESS_LINES.fullmatch(output.text) is not None

    return [output for output in outputs if not (is_bar(output) or is_progress(output))]


def reduce_output(client: NotebookClient, output: nbformat.NotebookNode) -> None:
    data = output.get("data", {})
    if WIDGET in data:
        output.data = {"image/png": smaller_png(plot_of_widget(client, data[WIDGET]["model_id"]))}
    elif "text/html" in data:
        output.data = {"image/png": smaller_png(screenshot(data["text/html"]))}
    elif "image/png" in data:
        output.data = {"image/png": smaller_png(data["image/png"])}
    elif output.output_type == "error":
        output.traceback = [CELL_FILE.sub("cell", COLOR_CODE.sub("", line)) for line in output.traceback]


def store_outputs(path: Path) -> None:
    notebook = nbformat.read(path, as_version=4)
    client = NotebookClient(notebook, record_timing=False, coalesce_streams=True)
    client.execute(cwd=NOTEBOOKS)
    notebook.metadata.pop("widgets", None)
    notebook.metadata.language_info = {"name": "python"}
    for cell in (each for each in notebook.cells if each.cell_type == "code"):
        cell.outputs = without_progress(client, cell.outputs)
        for output in cell.outputs:
            reduce_output(client, output)
    nbformat.write(notebook, path)


if __name__ == "__main__":
    for each in map(Path, sys.argv[1:]) if sys.argv[1:] else sorted(NOTEBOOKS.glob("*.ipynb")):
        store_outputs(each)
