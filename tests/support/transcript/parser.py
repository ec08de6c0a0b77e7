"""Transcripts as text: a directive, its input, `----`, what must come out, a blank line.

The grammar of etcd's data-driven test files. Nothing here knows what a directive means.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Final

FENCE: Final = "----"
_KEPT: Final = re.compile(r"(?:#.*|[ \t]*)\n")
_DIRECTIVE: Final = re.compile(
    r"(?P<head>.+)\n(?P<input>(?:(?!----\n).*\n)*)----\n"
    r"(?:----\n(?P<fenced>(?:.*\n)*?)----\n----\n|(?P<expected>(?:.*\S.*\n)*))"
)
_ARGUMENT: Final = re.compile(r"(?P<key>[^\s=]+)(?:=(?:\((?P<list>[^)]*)\)|(?P<value>\S*)))?")


class TranscriptError(Exception):
    """A transcript, or a directive in it, that cannot be run."""


@dataclass(frozen=True, slots=True)
class Argument:
    """`key`, `key=value` or `key=(value,value)`."""

    key: str
    values: tuple[str, ...] = ()

    def one(self) -> str:
        """Return the argument's only value."""
        if len(self.values) != 1:
            raise TranscriptError(f"{self.key} needs exactly one value, not {self.values}")
        return self.values[0]

    def flag(self) -> bool:
        return self.one() == "true"

    def integers(self) -> tuple[int, ...]:
        return tuple(int(value) for value in self.values)


@dataclass(frozen=True, slots=True)
class Directive:
    """One block of a transcript. `head` is its first line as written, and `line` is its line
    number, from 1."""

    name: str
    arguments: tuple[Argument, ...]
    input: str
    expected: str
    head: str
    line: int

    def positionals(self) -> tuple[str, ...]:
        """The arguments without a value, in order."""
        return tuple(argument.key for argument in self.arguments if not argument.values)

    def integer(self, position: int) -> int:
        """The positional argument at `position`, as a number."""
        found = self.positionals()
        if position >= len(found) or not found[position].isdecimal():
            raise TranscriptError(f"argument {position + 1} must be a number")
        return int(found[position])

    def named(self) -> tuple[Argument, ...]:
        """The arguments with a value, in order."""
        return tuple(argument for argument in self.arguments if argument.values)

    def get(self, key: str) -> Argument | None:
        """The argument with a value called `key`."""
        return next((argument for argument in self.named() if argument.key == key), None)

    def required(self, key: str) -> Argument:
        argument = self.get(key)
        if argument is None:
            raise TranscriptError(f"{key}= is missing")
        return argument


@dataclass(frozen=True, slots=True)
class Transcript:
    """A parsed file: directives, and the text between them (comments, blank lines), in order."""

    blocks: tuple[str | Directive, ...]

    @property
    def directives(self) -> tuple[Directive, ...]:
        return tuple(block for block in self.blocks if isinstance(block, Directive))

    def with_outputs(self, outputs: Iterator[str]) -> Transcript:
        """The same transcript, expecting these outputs, one for each directive."""
        return Transcript(
            tuple(
                replace(block, expected=next(outputs)) if isinstance(block, Directive) else block
                for block in self.blocks
            )
        )

    def text(self) -> str:
        """The file. Parsing it gives this transcript again."""
        return "".join(_written(block) for block in self.blocks)


def parse_transcript(text: str) -> Transcript:
    """Read a whole file. Raises TranscriptError for a directive without output."""
    blocks: list[str | Directive] = []
    text = text.removesuffix("\n") + "\n"
    at, line = 0, 1
    while at < len(text):
        found = _KEPT.match(text, at) or _DIRECTIVE.match(text, at)
        if found is None:
            raise TranscriptError(f"line {line}: a directive without {FENCE}")
        blocks.append(_directive_of(found, line) if found.re is _DIRECTIVE else found[0])
        at, line = found.end(), line + found[0].count("\n")
    return Transcript(tuple(blocks))


def _directive_of(found: re.Match[str], line: int) -> Directive:
    name, _, arguments = found["head"].partition(" ")
    expected = found["fenced"] if found["fenced"] is not None else found["expected"]
    return Directive(name, parse_arguments(arguments), found["input"], expected, found["head"], line)


def parse_arguments(text: str) -> tuple[Argument, ...]:
    """The arguments of a directive line, without its name."""
    return tuple(_argument_of(match) for match in _ARGUMENT.finditer(text))


def _argument_of(match: re.Match[str]) -> Argument:
    listed, value = match["list"], match["value"]
    if listed is not None:
        return Argument(match["key"], tuple(item.strip() for item in re.split(r"[,\s]+", listed.strip())))
    return Argument(match["key"], () if value is None else (value,))


def _written(block: str | Directive) -> str:
    if isinstance(block, str):
        return block
    fences = f"{FENCE}\n{FENCE}\n" if "\n\n" in block.expected else f"{FENCE}\n"
    end = f"{FENCE}\n{FENCE}\n" if "\n\n" in block.expected else ""
    return f"{block.head}\n{block.input}{fences}{block.expected}{end}"
