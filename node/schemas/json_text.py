"""Reads and writes schemas that are JSON texts. Pure.

The limits are checked on the text itself, before anything recursive runs over it: so no text that a client sends leads
to a `RecursionError`, and reading takes time in proportion to the length.
"""

import json
import re
from collections.abc import Iterable
from math import isfinite

from penstock.node.schemas.format import SchemaParseError

MAX_SCHEMA_BYTES = 1024 * 1024
"""The maximum size of a schema, including everything that it references."""
MAX_NESTING = 200
"""The maximum depth of nested objects and arrays. Python's own limit for recursion is 1000 calls."""

_TOKEN = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"?|[\[{]|[\]}]', re.DOTALL)


def check_size(texts: Iterable[str]) -> None:
    """Raise SchemaParseError if the texts together are too long, or are not valid Unicode."""
    try:
        size = sum(len(text.encode()) for text in texts)
    except UnicodeEncodeError as error:
        raise SchemaParseError(f"The schema has half of a surrogate pair at character {error.start}") from None
    if size > MAX_SCHEMA_BYTES:
        raise SchemaParseError(
            f"The schema has {size} bytes together with what it refers to; the limit is {MAX_SCHEMA_BYTES}"
        )


def read_json(text: str) -> object:
    """Return the value of a JSON text. Raises SchemaParseError."""
    _check_nesting(text)
    try:
        value = json.loads(text, parse_constant=_no_constant, parse_float=_finite)
    except ValueError as error:
        raise SchemaParseError(f"The schema is not valid JSON: {error}") from None
    if "\\u" in text:
        check_size([write_json(value)])  # an escape may hide half of a surrogate pair
    return value


def write_json(value: object) -> str:
    """Return the shortest text of a value. The order of keys stays."""
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), allow_nan=False)


def outline_of(data: bytes, most_texts: int) -> bytes | None:
    """Return the parts of a JSON document outside its strings, in a way that is fast for any input.

    Returns None if it has more than `most_texts` strings, or is in UTF-16 or UTF-32, where a byte cannot show a quote.
    """
    plain = data.replace(rb"\\", b"").replace(rb"\"", b"")
    if plain.count(b'"') > 2 * most_texts or not json.detect_encoding(data).startswith("utf-8"):
        return None
    # Escaped quotes are gone, so every second part between quotes is outside the strings.
    return b"".join(plain.split(b'"')[::2])


def _check_nesting(text: str) -> None:
    nesting = 0
    for token in _TOKEN.finditer(text):
        first = text[token.start()]
        if first in "[{":
            nesting += 1
            if nesting > MAX_NESTING:
                raise SchemaParseError(
                    f"The schema is nested more than {MAX_NESTING} levels deep at character {token.start()}"
                )
        elif first in "]}":
            nesting -= 1


def _no_constant(name: str) -> object:
    raise ValueError(f"{name} is no JSON number")


def _finite(literal: str) -> float:
    number = float(literal)
    if not isfinite(number):
        raise ValueError(f"the number {literal[:20]} is too large")
    return number
