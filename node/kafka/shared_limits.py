"""The limits on work and memory that all Kafka connections and their handlers share (ADR 45). Loop thread only.

These classes count usage and decide which requests must wait. They never touch a connection.
"""

import asyncio
from collections.abc import Callable

from penstock.node.kafka.append_lists import AppendLists
from penstock.node.network.heavy_work import HeavyWork

IDLE_S = 600.0
"""A connection is closed after this time, as by Kafka, if nothing arrives and nothing is unanswered, or if the client
does not take its responses."""

# ---- work

ITEM_US = 20
"""The estimated time to parse and answer one item of a request, such as a partition."""
LIGHT_ITEMS = 100
"""A request with more items is heavy."""

# ---- memory

MAX_FRAME_BYTES = 64 << 20
"""The largest request. A larger one is refused before anything is allocated."""
MAX_RESPONSE_BYTES = 8 << 20
"""The cap on a Fetch response, since it may wait for a client that does not read. A single batch may be larger."""
SMALL_RESPONSE_BYTES = 64 << 10
"""A response may always have this many bytes of records."""
SHORT_RESPONSE_BYTES = 64 << 20
"""When all responses together exceed this, a Fetch gets only SMALL_RESPONSE_BYTES, or a single batch."""
FULL_RESPONSE_BYTES = 96 << 20
"""When all responses exceed this, a Fetch does not even get a single batch that is larger."""
MAX_RESPONSES_BYTES = 160 << 20
"""When all responses exceed this, the clients that have not read for the longest time are disconnected."""
MAX_SESSION_PARTITIONS = 200_000
"""The maximum number of partitions in all fetch sessions together. Further clients fetch without a session."""
MAX_POLLS_BYTES = 64 << 20
"""The memory for all long polls together. A Fetch that does not fit is answered without waiting."""
LARGE_POLLS_BYTES = 48 << 20
"""Large polls may fill that memory only up to this size, so that small ones still fit."""


class Holdings:
    """The amount of a resource that each holder has, and the total."""

    def __init__(self) -> None:
        self.used = 0
        self.held: dict[object, int] = {}

    def hold(self, holder: object, amount: int) -> None:
        """Set the total amount that the holder has."""
        self.used += amount - self.held.pop(holder, 0)
        if amount:
            self.held[holder] = amount


class SharedLimits:
    """The limits of one listener."""

    def __init__(self, is_clogged: Callable[[], bool] = lambda: False) -> None:
        """`is_clogged`: see `HeavyWork`."""
        self.heavy = HeavyWork(is_clogged)
        self.responses = Holdings()
        """Bytes of responses that are being gathered, or that their clients have not taken."""
        self.polls = Holdings()
        """The memory of long polls that have begun, by their connection. It is not in the pool for requests."""
        self.sessions = Holdings()
        """Partitions of fetch sessions, by the id of their connection."""
        self.append_lists = AppendLists()
        """The small batches that wait for crowded partitions."""
        self.unpacking = asyncio.Lock()
        """Held while a thread reads the records of a batch, which may take 256 MiB."""
