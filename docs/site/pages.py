"""Turns docs/ into the pages of the site. Nothing here depends on the tool that builds the site.

The pages are written for a code host, where a relative link can lead to any file of the repository.
To make the same links work on the site, each file or folder that a page links to becomes a page
below project/, and so do the files that those pages link to. Notebooks are shown with their stored
outputs. A link to a missing file is left alone, so that the strict build reports it.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path

import nbformat

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
CODE_OR_LINK = re.compile(r"(?ms)^ *(`{3,}).*?^ *\1$|(?<=\]\()(?P<target>[\w./-]+)(?=[#)])")
SHARED_OPTIONS = re.compile(r"<!-- (options: .*) -->")
NAME_WITHOUT_OPTIONS = re.compile(r"(?m)^::: \S+$(?!\n    options)")


def is_generated(path: Path) -> bool:
    return not (path.is_relative_to(DOCS) and path.suffix in {".md", ".png", ".svg"})


def site_path(path: Path) -> str:
    """Return the name under which the site knows a file or folder of the repository."""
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


def with_shared_options(page: str) -> str:
    """Give the options in a comment of a reference page to each name that has none of its own."""
    shared = SHARED_OPTIONS.search(page)
    return NAME_WITHOUT_OPTIONS.sub(rf"\g<0>\n    {shared[1]}", page) if shared else page


def as_markdown(path: Path) -> str:
    title = f"# {path.relative_to(ROOT).as_posix()}\n\n"
    if path.is_dir():
        names = sorted(each.name for each in path.glob("[!._]*"))
        return title + "\n".join(f"* [{name}]({path.name}/{name})" for name in names)
    if path.suffix == ".ipynb":
        return "\n\n".join(notebook_blocks(path))
    text = path.read_text(encoding="utf-8")
    return with_shared_options(text) if path.suffix == ".md" else title + fenced(text, path.suffix[1:])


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


def all_pages() -> dict[str, str]:
    """Return the Markdown of each page of the site, by its name."""
    seen = set(DOCS.rglob("*.md"))
    pending, pages = sorted(seen), {}
    while pending:
        path = pending.pop()
        pages[site_path(path)], targets = with_site_links(path)
        pending += sorted(filter(is_generated, targets - seen))
        seen |= targets
    return pages
