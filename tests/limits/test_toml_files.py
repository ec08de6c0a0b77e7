"""The limits of scenarios and of quorker.toml hold at every entrance."""

import base64
import sys
import tomllib
import zlib
from contextlib import suppress
from itertools import product

import pytest

from quorker.cli import config_file
from quorker_core.errors import ConfigurationError, InvalidInput
from quorker_core.packing import packb
from quorker_core.text_files import KEY_PARTS_MAX, TOML_BYTES_MAX, checked_toml, read_toml_text
from quorker_sim.cases import scenario
from quorker_sim.cases.import_paths import make_importable
from quorker_sim.cases.replay import CASE_BYTES_MAX, PREFIX, case_of
from tests.support.documented_limits import reaches

DEEP = ".".join("a" * (KEY_PARTS_MAX + 1))
TOO_DEEP = "has more than 100 dotted parts"


@reaches("Size of a TOML file", TOML_BYTES_MAX)
@pytest.mark.slow
def test_file_past_the_size_is_refused_without_reading_all_of_it(tmp_path):
    path = tmp_path / "quorker.toml"
    with path.open("w+b") as file:
        file.write(b"##")
        file.truncate(TOML_BYTES_MAX)
        file.seek(0)
        text = read_toml_text(file)
        file.truncate(4 * TOML_BYTES_MAX)
        file.seek(0)
        with pytest.raises(InvalidInput):
            read_toml_text(file)
        assert file.tell() < 2 * TOML_BYTES_MAX
        file.truncate(TOML_BYTES_MAX + 1)
    with pytest.raises(InvalidInput, match="not TOML"):  # tomllib has read it.
        scenario.parse(text)
    with pytest.raises(InvalidInput, match="scenario: it is larger than 64 MiB"):
        scenario.parse(f"{text} ")
    with pytest.raises(InvalidInput, match=r"quorker\.toml: it is larger than 64 MiB"):
        scenario.load(path)
    with pytest.raises(ConfigurationError, match="larger than 64 MiB"):
        config_file._read(path)


@reaches("Dotted parts of a key in a TOML file", KEY_PARTS_MAX)
@pytest.mark.parametrize("line", ["{} = 1", "[{}]", "[[ {} ]]", "x = [{{ y = 1.5, {} = 1 }}]"])
@pytest.mark.parametrize(("part", "dot"), [("a", "."), ("1", " .\t"), (r'"#.\""', "."), (r"'.\'", ".")])
def test_key_past_the_depth_is_refused(line, part, dot):
    at, past = (line.format(dot.join([part] * count)) for count in (KEY_PARTS_MAX, KEY_PARTS_MAX + 1))
    assert tomllib.loads(checked_toml(at))
    with pytest.raises(InvalidInput, match=f"in line 2 {TOO_DEEP}"):
        scenario.parse(f"# it's the first line\n{past}")


@pytest.mark.parametrize("quote", ['"', "'", '"""', "'''"])
def test_strings_end_where_tomllib_ends_them(quote):
    valid = []
    for pieces in product(["", '"', "'", "\\", "\n", DEEP], repeat=4):
        text = f"x = [{quote}{''.join(pieces)}{quote}, {{ KEY = 1 }}] # {DEEP}"
        with suppress(ValueError):
            tomllib.loads(text)
            valid.append(text)
    assert len(valid) > 50
    for text in valid:
        assert checked_toml(text) == text
        with pytest.raises(InvalidInput, match=TOO_DEEP):
            checked_toml(text.replace("KEY", DEEP))


def test_dots_of_numbers_and_times_are_no_parts_of_a_key():
    text = f"x = [{'1.5,07:32:00.5,' * KEY_PARTS_MAX}]"
    assert checked_toml(text) == text


def test_each_reader_of_a_file_limits_the_depth(tmp_path, monkeypatch):
    path = tmp_path / "pyproject.toml"
    path.write_text(f"{DEEP} = 1\ntool.pytest.pythonpath = ['lib']")
    with pytest.raises(InvalidInput, match=TOO_DEEP):
        scenario.load(path)
    with pytest.raises(ConfigurationError, match=TOO_DEEP):
        config_file._read(path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    (tmp_path / "lib").mkdir()
    (tmp_path / "shop_sim.py").touch()
    assert make_importable(tmp_path / "shop_sim.py") == "shop_sim"
    assert str(tmp_path / "lib") not in sys.path


@pytest.mark.parametrize("key", ["name", "seed", "jobs", "plan", "ops", "custom"])
def test_keys_that_are_deep_only_together_are_refused_too(key):
    with pytest.raises(InvalidInput):
        scenario.parse(f"{key} = {f'{{ {DEEP[2:]} = ' * 20} 1 {'}' * 20}")


def token_with(packed):
    return PREFIX + base64.b85encode(zlib.compress(packed, 1)).decode()


@reaches("Case in a replay token, uncompressed", CASE_BYTES_MAX)
@pytest.mark.slow
def test_token_past_the_size_is_refused():
    at, past = (packb([bytes(CASE_BYTES_MAX - 15 + more), {"nodes": 0}]) for more in (1, 2))
    assert len(at) == CASE_BYTES_MAX
    with pytest.raises(InvalidInput, match="unknown key 'nodes'"):  # It was unpacked.
        case_of(token_with(at))
    with pytest.raises(InvalidInput, match="damaged"):
        case_of(token_with(past))


@pytest.mark.parametrize("depth", [500, 1_000, 30_000])
def test_token_with_deep_keys_is_refused(depth):
    with pytest.raises(InvalidInput):
        case_of(token_with(b"\x92\xa0" + b"\x81\xa4seed" * depth + b"\x01"))
