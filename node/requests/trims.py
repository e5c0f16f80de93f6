"""Writes a log line when a client has deleted a partition's oldest records (a trim), by gRPC or Kafka's protocol."""

import logging
from collections.abc import Sequence

_log = logging.getLogger(__name__)


def log_trimmed(topic: str, starts: Sequence[tuple[int, int]]) -> None:
    """Log one line for a request. `starts` has each partition and its new log start. `topic` is the first one's."""
    if starts:
        partition, start = starts[0]
        more_count = len(starts) - 1
        more = f", and {more_count} more partition{'s' * (more_count != 1)}" if more_count else ""
        _log.info("a client has trimmed partition %d of %r to begin at offset %d%s", partition, topic, start, more)
