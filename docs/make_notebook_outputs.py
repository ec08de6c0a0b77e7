"""Runs the notebooks and stores their outputs: `make notebook-outputs`.

The stored outputs are for readers on a code host and on the documentation site. They are kept
small, and contain nothing of the machine that made them.
"""

import re
from base64 import b64decode, b64encode
from io import BytesIO
from pathlib import Path

import nbformat
from nbclient import NotebookClient
from PIL import Image

NOTEBOOKS = Path(__file__).resolve().parents[1] / "notebooks"
INTERACTIVE = {"application/vnd.jupyter.widget-view+json", "text/html"}
PLACEHOLDER = "This output is interactive. To use it, run the cell in JupyterLab: make notebooks"
COLOR_CODE = re.compile(r"\x1b\[[\d;]*m")
CELL_FILE = re.compile(r"[\w/.-]*\b\d{4,}\.py")  # IPython names each cell like a temporary file


def smaller_png(encoded: str) -> str:
    """Return the picture with a palette of colors, which needs a fraction of the space."""
    picture, file = Image.open(BytesIO(b64decode(encoded))).convert("RGB"), BytesIO()
    picture.quantize(128, Image.Quantize.MAXCOVERAGE).save(file, "png", optimize=True)
    return b64encode(file.getvalue()).decode()


def reduce_output(output: nbformat.NotebookNode) -> None:
    data = output.get("data", {})
    if INTERACTIVE & data.keys():
        output.data = {"text/plain": PLACEHOLDER}
    elif "image/png" in data:
        data["image/png"] = smaller_png(data["image/png"])
    elif output.output_type == "error":
        output.traceback = [CELL_FILE.sub("cell", COLOR_CODE.sub("", line)) for line in output.traceback]


def store_outputs(path: Path) -> None:
    notebook = nbformat.read(path, as_version=4)
    client = NotebookClient(notebook, record_timing=False, store_widget_state=False, coalesce_streams=True)
    client.execute(cwd=NOTEBOOKS)
    notebook.metadata.language_info = {"name": "python"}
    for cell in notebook.cells:
        for output in cell.get("outputs", []):
            reduce_output(output)
    nbformat.write(notebook, path)


if __name__ == "__main__":
    for each in sorted(NOTEBOOKS.glob("*.ipynb")):
        store_outputs(each)
