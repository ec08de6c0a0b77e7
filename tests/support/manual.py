"""The pages of the manual and their code blocks, for the tests that check them."""

import re
import textwrap
import tomllib
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
BESIDE_THEIR_TOOLS = [
    ROOT / "CONTRIBUTING.md",
    ROOT / "bench/README.md",
    ROOT / "tests/project/private-apis.md",
]
PAGES_AND_DECISIONS = [*sorted(DOCS.rglob("*.md")), *BESIDE_THEIR_TOOLS]
PAGES = [page for page in PAGES_AND_DECISIONS if page.parent.name != "decisions"]
EXCEPTIONS = tomllib.loads((ROOT / "tests/printed_blocks.toml").read_text())
FENCED = re.compile(r"^ *```(\w*)[^\n]*\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)


class Block(NamedTuple):
    page: str  # relative to the root of the repository
    language: str
    text: str

    @property
    def listed_commands(self):
        """The lines of a block that shows commands without their output, less their comments."""
        lines = self.text.replace("\\\n", "").splitlines() if self.language in ("", "sh") else []
        return [*filter(None, (re.sub(r"(^| )#.*", "", line).strip() for line in lines))]

    @property
    def is_exception(self):
        return self.text.startswith(tuple(EXCEPTIONS["blocks"].get(self.page, ())))


def blocks_of(page, section=""):
    """Return the blocks of a whole page, or only of the section with the given heading."""
    path = (DOCS / page).resolve()
    text = path.read_text()
    if section:
        text = text.split(f"\n## {section}\n")[1].partition("\n## ")[0]
    name = path.relative_to(ROOT).as_posix()
    return [Block(name, language, textwrap.dedent(code)) for language, code in FENCED.findall(text)]


def all_blocks():
    return [block for page in (ROOT / "README.md", *PAGES) for block in blocks_of(page)]


def outputs_of(page):
    return [block.text for block in blocks_of(page) if block.language == "text"]


def assert_excerpt(shown, out):
    """The shown lines must be lines of `out`, in their order. `...` stands for a part of a line."""
    lines = iter(out.splitlines())
    for line in filter(None, shown.splitlines()):
        pattern = ".*".join(map(re.escape, line.strip().split("...")))
        is_found = any(re.fullmatch(pattern, each.strip()) for each in lines)
        assert is_found, f"{out}\n--- but the guide says\n{line}"
