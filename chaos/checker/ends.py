"""Answers of leaders to requests for the end or the start of a partition."""

from typing import NamedTuple


class End(NamedTuple):
    """One answer."""

    process: int
    spot: int
    isolation: int
    offset: int
    epoch: int
    """The leader's epoch, or -1 if it is not known."""
    began: float
    ended: float
    line: int
