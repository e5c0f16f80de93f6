"""Parses Java's properties files, and the JAAS entry in `sasl.jaas.config`, for a mirror's connection to Kafka. Pure.

No error message shows a value, because it may be a password.
"""

import re
from collections.abc import Iterator
from typing import NamedTuple

_BLANK = " \t\f"
_LINE_END = re.compile(r"\r\n|[\r\n]")
_ENTRY = re.compile(r"((?:[^\\=: \t\f]|\\.)*+)[ \t\f]*[=:]?[ \t\f]*(.*)", re.DOTALL)
_ESCAPE = re.compile(r"\\(u[0-9a-fA-F]{4}|.)", re.DOTALL)
_ESCAPED = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


def parse_properties(text: str) -> dict[str, str]:
    """Return what `java.util.Properties.load` finds. Raises ValueError."""
    properties = {}
    for number, line in _logical_lines(text):
        if entry := _ENTRY.fullmatch(line):
            properties[_unescaped(entry[1], number)] = _unescaped(entry[2], number)
    return properties


def _logical_lines(text: str) -> Iterator[tuple[int, str]]:
    """Yield the lines without comments, joined where one ends in a backslash, and the numbers of their last parts."""
    parts: list[str] = []
    for number, physical_line in enumerate([*_LINE_END.split(text), ""], 1):
        line = physical_line.lstrip(_BLANK)
        if not parts and line[:1] in {"", "#", "!"}:
            continue
        if (len(line) - len(line.rstrip("\\"))) % 2 == 0:
            yield number, "".join([*parts, line])
            parts = []
        elif len(line) > 1:
            parts.append(line[:-1])


def _unescaped(text: str, number: int) -> str:
    def character(found: re.Match[str]) -> str:
        if found[1] == "u":
            raise ValueError(f"line {number} has \\u without four hexadecimal digits; write a backslash as \\\\")
        return chr(int(found[1][1:], 16)) if len(found[1]) > 1 else _ESCAPED.get(found[1], found[1])

    return _ESCAPE.sub(character, text).encode("utf-16", "surrogatepass").decode("utf-16", "replace")


# ---- JAAS, as Kafka reads it with `java.io.StreamTokenizer`

_JAAS_TOKEN = re.compile(
    r"""\s+|//[^\n]*|/\*.*?\*/|(?P<sign>[=;])|(?P<word>[^\s=;"'/]+)"""
    r"""|"(?P<double>(?:[^"\\\n]|\\.)*+)"|'(?P<single>(?:[^'\\\n]|\\.)*+)'""",
    re.DOTALL,
)
_JAAS_ESCAPE = re.compile(r"\\([0-3][0-7]{2}|[0-7]{1,2}|.)", re.DOTALL)
_JAAS_ESCAPED = _ESCAPED | {"a": "\a", "b": "\b", "v": "\v"}
_FLAGS = {"required", "requisite", "sufficient", "optional"}


class JaasEntry(NamedTuple):
    """A login module and its options."""

    module: str
    options: dict[str, str]


def parse_jaas(text: str) -> JaasEntry:
    """Return the one entry of `sasl.jaas.config`. The semicolon at its end may be missing. Raises ValueError."""
    tokens = list(_jaas_tokens(text))
    shape = "".join(sign for sign, _ in tokens)
    if not re.fullmatch(r"ww(w=w)*;?", shape) or tokens[1][1].lower() not in _FLAGS:
        raise ValueError('it must be one entry, such as: ...ScramLoginModule required username="u" password="p";')
    words = [word for sign, word in tokens if sign == "w"]
    return JaasEntry(words[0], dict(zip(words[2::2], words[3::2], strict=True)))


def _jaas_tokens(text: str) -> Iterator[tuple[str, str]]:
    """Yield `=`, `;` or `w` for a word, and the word."""
    position = 0
    while position < len(text):
        match = _JAAS_TOKEN.match(text, position)
        if match is None:
            raise ValueError("a quote is not closed, or a value with a slash has no quotes")
        position = match.end()
        if match["sign"]:
            yield match["sign"], ""
        elif match.lastgroup is not None:
            yield "w", match["word"] or _JAAS_ESCAPE.sub(_jaas_character, match[match.lastgroup])


def _jaas_character(match: re.Match[str]) -> str:
    return chr(int(match[1], 8)) if match[1][0] in "01234567" else _JAAS_ESCAPED.get(match[1], match[1])
