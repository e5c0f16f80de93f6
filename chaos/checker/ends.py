"""The checker's record of a leader's answer to a request for the latest or earliest offset of a partition."""

from typing import NamedTuple


class End(NamedTuple):
    """One answer. `spot` is the partition's number in `Facts.spots`, and `line` is the line of the history."""

    process: int
    spot: int
    isolation: int
    offset: int
    epoch: int
    """The leader's epoch, or -1 if it is not known."""
    began: float
    ended: float
    line: int
