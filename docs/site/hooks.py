"""MkDocs hooks that add to the site what is not a Markdown file in docs/.

The pages are written for a code host, where a relative link can lead to any file of the repository.
To make the same links work on the site, each file or folder that a page links to becomes a page
below project/, and so do the files that those pages link to. Notebooks are shown with their stored
outputs. A link to a missing file is left alone, so that the strict build reports it.

Mermaid and the playground's Python come from npm. If they are not installed, the theme loads
Mermaid from its CDN, and the page of the playground says what is missing.
"""

import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from runpy import run_path

import nbformat
from mkdocs.structure.files import File

from quorker_sim import run
from quorker_sim.stories.diagram import page_of

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
MERMAID = Path(sys.prefix) / "node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js"
PLAYGROUND = run_path(str(DOCS / "make_playground.py"))
NO_PLAYGROUND = "**This site was built without the npm package Pyodide, which the playground needs.**"

CODE_OR_LINK = re.compile(r"(?ms)^ *(`{3,}).*?^ *\1$|(?<=\]\()(?P<target>[\w./-]+)(?=[#)])")
FRAME = re.compile(r"<!-- frame: (\S+) -->")
SEARCH = {
    "project/notebooks/": {"boost": 0.2},
    "project/": {"exclude": True},
    "decisions/": {"exclude": True},
    "architecture": {"exclude": True},
    "benchmarks": {"exclude": True},
    "chaos": {"exclude": True},
    "contributing": {"exclude": True},
    "simulation": {"exclude": True},
    "reference": {"boost": 0.3},
    "simulated-run": {"boost": 0.5},
    "tutorial": {"boost": 0.6},
    "recipes/": {"boost": 0.6},
    "kubernetes": {"boost": 0.8},
    "storage-api": {"boost": 0.5},
}
"""Pages with these prefixes rank below the guides in search results, or are not searched."""


def is_generated(path: Path) -> bool:
    return not (path.is_relative_to(DOCS) and path.suffix in {".md", ".png", ".svg"})


def site_path(path: Path) -> str:
    """Return the name under which MkDocs knows a file or folder of the repository."""
    if not is_generated(path):
        return path.relative_to(DOCS).as_posix()
    return f"project/{path.relative_to(ROOT).as_posix().removesuffix('.md')}.md"


def fenced(text: str, language: str) -> str:
    return f"````{language}\n{text.rstrip()}\n````"


def notebook_blocks(path: Path) -> Iterator[str]:
    for cell in nbformat.read(path, as_version=4).cells:
        yield fenced(cell.source, "python") if cell.cell_type == "code" else cell.source
        for output in cell.get("outputs", []):
            data = output.get("data", {})
            if "image/png" in data:
                yield f"![The plot that the code above draws](data:image/png;base64,{data['image/png']})"
            else:
                text = output.get("text") or data.get("text/plain") or "\n".join(output.traceback)
                yield fenced(text, "{.text .output}")


def as_markdown(path: Path) -> str:
    title = f"# {path.relative_to(ROOT).as_posix()}\n\n"
    if path.is_dir():
        names = sorted(each.name for each in path.glob("[!._]*"))
        return title + "\n".join(f"* [{name}]({path.name}/{name})" for name in names)
    if path.suffix == ".ipynb":
        return "\n\n".join(notebook_blocks(path))
    text = path.read_text(encoding="utf-8")
    return text if path.suffix == ".md" else title + fenced(text, path.suffix[1:])


def with_site_links(path: Path) -> tuple[str, set[Path]]:
    """Return the page for a file with its links rewritten, and the files that it links to."""
    targets = set()

    def rewrite(found: re.Match[str]) -> str:
        target = (path.parent / (found["target"] or "")).resolve()
        if not (found["target"] and target.exists() and target.is_relative_to(ROOT)):
            return found[0]
        target = next((page for page in (target / "README.md", target / "index.md") if page.exists()), target)
        targets.add(target)
        return os.path.relpath(site_path(target), Path(site_path(path)).parent)

    return CODE_OR_LINK.sub(rewrite, as_markdown(path)), targets


def on_files(files, config):
    seen = {DOCS / page.src_uri for page in files.documentation_pages()}
    pending = sorted(seen)
    while pending:
        path = pending.pop()
        text, targets = with_site_links(path)
        if is_generated(path):
            files.append(File.generated(config, site_path(path), content=text))
        else:
            files.get_file_from_path(site_path(path)).content_string = text
        pending += sorted(filter(is_generated, targets - seen))
        seen |= targets

    timeline = page_of(run("partition-leader", seed=3).check().story, "partition-leader", "seed 3")
    files.append(File.generated(config, "partition-leader.html", content=timeline))
    if MERMAID.exists():
        files.append(File.generated(config, "site/mermaid.js", abs_src_path=str(MERMAID)))


def on_page_markdown(markdown, page, **_):
    name = page.file.src_uri
    page.meta["search"] = next((rank for prefix, rank in SEARCH.items() if name.startswith(prefix)), {})
    if MERMAID.exists() and "```mermaid" in markdown:
        markdown += f'\n\n<script src="{"../" * name.count("/")}site/mermaid.js"></script>\n'
    if name == "playground.md" and not PLAYGROUND["PYODIDE"].exists():
        return FRAME.sub(NO_PLAYGROUND, markdown)
    if FRAME.search(markdown):
        page.meta["hide"] = ["toc"]
    frame = rf'[Open it in the whole window.](\1)\n\n<iframe src="\1" title="{page.title}"></iframe>'
    return FRAME.sub(frame, markdown)


def on_post_build(config):
    if PLAYGROUND["PYODIDE"].exists():
        PLAYGROUND["add_runtime"](Path(config.site_dir) / "playground")
