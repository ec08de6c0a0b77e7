"""Every block of commands or output in the README and the manual is checked.

* A shell session (`console`), a story (`text`) and a list of `quorker sim` commands must be on a
  page that is played, by `test_simulation_guides.py` or `test_command_guide.py`.
* A list of other `quorker` commands needs the reader's cluster, and is parsed. The rehearsal runs
  those of the operators' procedures as printed, and calls every command.
* The targets in a list of `make` commands must exist.
* Any other block needs a line in `tests/printed_blocks.toml`.
"""

import re
import shlex
import tomllib

import pytest

from quorker.cli.program import program
from tests.project.test_command_guide import SESSIONS, commands
from tests.project.test_simulation_guides import GUIDES, PREPARED_GUIDES, is_played
from tests.support.manual import EXCEPTIONS, ROOT, Block, all_blocks, assert_excerpt, blocks_of

SOURCE_CODE = ("python", "toml", "yaml", "sql", "js", "nginx", "mermaid")
PRINTED = [block for block in all_blocks() if block.language not in SOURCE_CODE]
LISTED = [line for block in PRINTED for line in block.listed_commands]
PARTS = [*((page, "") for page in GUIDES), *PREPARED_GUIDES]
PLAYED = {block for part in PARTS for block in blocks_of(*part) if is_played(block)} | {
    block
    for page in (*SESSIONS, "reference/settings.md")
    for block in blocks_of(page)
    if block.language == "console"
}
# The command may follow a variable, `kubectl exec POD --`, or the service `member` of Compose.
ARGUMENTS = re.compile(r"(?:^|^\w+=\S+ | -- | member )quorker (.+?)(?= [|<>&]|$)")


def is_checked(block):
    is_parsed = [re.match(r"make |quorker (?!sim )", line) for line in block.listed_commands]
    return block in PLAYED or block.is_exception or bool(is_parsed and all(is_parsed))


def test_every_block_of_commands_or_output_is_checked():
    unchecked = [(block.page, block.text) for block in PRINTED if not is_checked(block)]
    assert unchecked == [], "add the page to GUIDES or SESSIONS, or the block to tests/printed_blocks.toml"


@pytest.mark.parametrize(
    ("language", "text"),
    [
        ("", "quorker status\nquorker sim explain --seed 42\n"),
        ("", "n1 becomes leader\n"),
        ("text", "n1 becomes leader\n"),
        ("console", "$ quorker status\n"),
        ("bash", "quorker status\n"),
    ],
)
def test_block_of_a_page_that_is_not_played_is_noticed(language, text):
    assert not is_checked(Block("docs/new.md", language, text))


def test_every_exception_is_still_printed():
    assert EXCEPTIONS["commands"].keys() <= {*LISTED}
    for page, starts in EXCEPTIONS["blocks"].items():
        for start in starts:
            assert any(each.page == page and each.text.startswith(start) for each in PRINTED), (page, start)


def test_parser_accepts_the_commands_outside_of_played_sessions():
    sessions = [command for block in PRINTED if block.is_exception for command, _ in commands(block.text)]
    found = {each for line in LISTED + sessions for each in ARGUMENTS.findall(line)}
    assert {"status", "backup -", "backup /data/shop.backup", "worker tasks:east"} <= found
    for arguments in sorted(found):
        program.parse_args(shlex.split(arguments), exit_on_error=False, print_error=False)


def test_listed_make_targets_exist():
    targets = re.findall(r"(?m)^([a-z-]+):", (ROOT / "Makefile").read_text())
    targets += tomllib.loads((ROOT / "tests/campaigns.toml").read_text())
    assert set() < {line.split()[1] for line in LISTED if line.startswith("make ")} <= {*targets}


@pytest.mark.parametrize("shown", ["2 ms  n1 leads", "3 ms  n2 leads\n1 ms  n1 leads", "1 ms ... n2 leads"])
def test_story_with_other_numbers_or_in_another_order_is_noticed(shown):
    story = "1 ms  n1 leads\n2 ms  n1 stops\n3 ms  n2 leads\n"
    assert_excerpt("1 ms  n1 ...\n\n3 ms  n2 leads", story)
    with pytest.raises(AssertionError, match="but the guide says"):
        assert_excerpt(shown, story)
