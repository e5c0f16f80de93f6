"""Tells the log of records that were deleted at a client's request, by whichever protocol."""

import logging
from collections.abc import Sequence

_log = logging.getLogger("penstock.node.services.trims")


def log_trimmed(topic: str, starts: Sequence[tuple[int, int]]) -> None:
    """One line for a request. `starts`: each partition and its log start now. `topic` is that of the first."""
    if starts:
        partition, start = starts[0]
        others = len(starts) - 1
        more = f", and {others} more partition{'s' * (others != 1)}" if others else ""
        _log.info("a client has trimmed partition %d of %r to begin at offset %d%s", partition, topic, start, more)
