"""The pages of the manual, for the tests that check all of them."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
BESIDE_THEIR_TOOLS = [ROOT / "bench/README.md", ROOT / "tests/project/private-apis.md"]
PAGES_AND_DECISIONS = [*sorted(DOCS.rglob("*.md")), *BESIDE_THEIR_TOOLS]
PAGES = [page for page in PAGES_AND_DECISIONS if page.parent.name != "decisions"]
