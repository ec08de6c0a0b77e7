"""Builds the documentation site with Zensical, or serves it with `--serve HOST:PORT`.

Zensical runs no hooks, so this script first writes all that the site consists of to
dist/site-source: the pages, the playground, a timeline of the simulator and some scripts.

The scripts come from npm. Without them, the theme loads Mermaid from its CDN and uses its own
search, and the page of the playground says what is missing.
"""

import argparse
import json
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from runpy import run_path

import watchfiles
from pages import DOCS, ROOT, all_pages

from quorker_sim import run
from quorker_sim.stories.diagram import page_of

SOURCE = ROOT / "dist/site-source"
PAGES = SOURCE / "pages"
NPM = Path(sys.prefix) / "node_modules"
MERMAID = NPM / "@mermaid-js/tiny/dist/mermaid.tiny.js"
SEARCH_LIBRARIES = {
    "minisearch.js": NPM / "minisearch/dist/es/index.js",
    "stemmer.js": NPM / "stemmer/index.js",
}
INDEX_TERMS = DOCS / "site/index_terms.toml"
PLAYGROUND = run_path(str(DOCS / "make_playground.py"))
NO_PLAYGROUND = "**This site was built without the npm package Pyodide, which the playground needs.**"
NOT_SEARCHED = ("project/CHANGELOG.md", "project/CONTRIBUTING.md", "internals/")
GLOSSARY = "reference/glossary.md"
DEFINITION = re.compile(r"^\| (?!Term \|)(.+?) \| (.+) \|$", re.MULTILINE)
PROSE_HEADING = re.compile(r"\| (Meaning|What to do|Beyond the limit) \|$", re.MULTILINE)
FRAME = re.compile(r"<!-- frame: (\S+) -->")
ZENSICAL = [sys.executable, "-m", "zensical"]
BUILD = [*ZENSICAL, "build", "--clean", "--strict"]


def page_for_theme(name: str, markdown: str, navigation: list[str]) -> str:
    """Add frames, scripts and front matter. Only the pages of the navigation can be searched."""
    settings = [] if name in navigation and not name.startswith(NOT_SEARCHED) else ["search: {exclude: true}"]
    if name == GLOSSARY:
        markdown = DEFINITION.sub(r'| <span id="\1">\1</span> | \2 |', markdown)
    markdown = PROSE_HEADING.sub(r'| <span class="prose">\1</span> |', markdown)  # for style.css
    if MERMAID.exists() and "```mermaid" in markdown:
        markdown += f'\n\n<script src="{"../" * name.count("/")}site/mermaid.js"></script>\n'
    if name == "simulate/playground.md":
        settings.append("hide: [toc]")
        if not PLAYGROUND["PYODIDE"].exists():
            markdown = FRAME.sub(NO_PLAYGROUND, markdown)
    if FRAME.search(markdown):
        title = markdown.partition("\n")[0].removeprefix("# ")
        frame = rf'[Open it in the whole window.](\1)\n\n<iframe src="\1" title="{title}"></iframe>'
        markdown = FRAME.sub(frame, markdown)
    return "\n".join(["---", *settings, "---", markdown]) if settings else markdown


def pages_of_navigation() -> list[str]:
    return re.findall(r"[\w./-]+\.md$", (ROOT / "mkdocs.yml").read_text(), re.MULTILINE)


def write_pages() -> None:
    """Write only the pages that have changed, so that the server builds only these again."""
    navigation = pages_of_navigation()
    for name, markdown in all_pages().items():
        file, text = PAGES / name, page_for_theme(name, markdown, navigation)
        if not file.exists() or file.read_text(encoding="utf-8") != text:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text, encoding="utf-8")


def write_other_files() -> None:
    unused = shutil.ignore_patterns("*.md", "*.py", "__pycache__", "runtime", "search.html", INDEX_TERMS.name)
    shutil.copytree(DOCS, PAGES, ignore=unused)
    timeline = page_of(run("leader-is-cut-off").check().story, "leader-is-cut-off", "seed 0")
    (PAGES / "leader-is-cut-off.html").write_text(timeline, encoding="utf-8")
    if MERMAID.exists():
        shutil.copy(MERMAID, PAGES / "site/mermaid.js")
    if PLAYGROUND["PYODIDE"].exists():
        PLAYGROUND["add_runtime"](PAGES / "playground")


def terms_by_location(file: Path) -> dict[str, str]:
    """Return the index terms of each section, by the address under which search.json lists it."""
    return {
        f"{page.removesuffix('.md')}.html#{anchor}".removesuffix("#top"): terms
        for page, sections in tomllib.loads(file.read_text(encoding="utf-8")).items()
        for anchor, terms in sections.items()
    }


def named_entries(pages: dict[str, str], navigation: list[str]) -> list[dict[str, str]]:
    """Return what the search finds only by its name: each term of the glossary, and each page of
    the navigation whose text is not searched."""
    entries = []
    for term, meaning in DEFINITION.findall(pages.get(GLOSSARY, "")):
        text = re.sub(r"\]\(.*?\)|[\[`*]", "", meaning)
        location = f"{GLOSSARY.removesuffix('.md')}.html#{term}"
        entries.append({"id": location, "title": term, "text": text, "path": "Glossary"})
    for name in navigation:
        if name.startswith(NOT_SEARCHED):
            title = pages[name].partition("\n")[0].removeprefix("# ")
            entries.append({"id": f"{name.removesuffix('.md')}.html", "title": title, "text": "", "path": ""})
    return entries


def add_search(source: Path, index_terms: Path, entries: list[dict[str, str]]) -> None:
    (source / "theme/partials").mkdir(parents=True)
    if all(library.exists() for library in SEARCH_LIBRARIES.values()):
        shutil.copy(DOCS / "site/search.html", source / "theme/partials")
        (source / "pages/site/index_terms.json").write_text(json.dumps(terms_by_location(index_terms)))
        (source / "pages/site/named_entries.json").write_text(json.dumps(entries))
        for name, library in SEARCH_LIBRARIES.items():
            shutil.copy(library, source / "pages/site" / name)


def serve(address: str) -> None:
    with subprocess.Popen([*ZENSICAL, "serve", "--dev-addr", address], cwd=ROOT) as server:
        watched = [DOCS, ROOT / "notebooks", *ROOT.glob("*.md")]
        for changes in watchfiles.watch(*watched, raise_interrupt=False, yield_on_timeout=True):
            if server.poll() is not None:
                sys.exit(f"The server has ended. If {address} is in use, pass another address to --serve.")
            if changes:
                write_pages()
        server.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--serve", metavar="HOST:PORT")
    address = parser.parse_args().serve
    shutil.rmtree(SOURCE, ignore_errors=True)
    write_other_files()
    add_search(SOURCE, INDEX_TERMS, named_entries(all_pages(), pages_of_navigation()))
    write_pages()
    if address:
        serve(address)
    else:
        sys.exit(subprocess.run(BUILD, cwd=ROOT, check=False).returncode)


if __name__ == "__main__":
    main()
