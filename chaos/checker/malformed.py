"""Validates the fields of a line while the checker reads the history of a chaos run."""

import math
from collections.abc import Mapping
from typing import Any


class Malformed(Exception):  # noqa: N818  `ingest` turns it into a HistoryError with the line's number
    """The line is invalid; the message says why."""


def natural(fields: Mapping[str, Any], name: str) -> int:
    """Return a field that must be a whole number of at least 0. Raises Malformed, KeyError."""
    found = fields[name]
    if type(found) is not int or found < 0:
        raise Malformed(f"{name} is {found!r}, not a whole number of at least 0")
    return found


def text(fields: Mapping[str, Any], name: str) -> str:
    """Return a field that must be text. Raises Malformed, KeyError."""
    found = fields[name]
    if not isinstance(found, str):
        raise Malformed(f"{name} is {found!r}, not text")
    return found


def moment(fields: Mapping[str, Any], name: str) -> float:
    """Return a field that must be a time. Raises Malformed, KeyError."""
    found = fields[name]
    if type(found) not in (int, float) or not math.isfinite(found):
        raise Malformed(f"{name} is {found!r}, not a time in seconds")
    return float(found)
