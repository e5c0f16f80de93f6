"""The limits that all connections of Kafka's clients share, and that handlers ask too (ADR 45). Loop thread only.

They count, and say who must wait. They never touch a connection.
"""

import asyncio
from collections.abc import Callable

from penstock.node.network.heavy_work import HeavyWork

# ---- work

ITEM_US = 20
"""The estimate for reading and answering an item of a request, such as a partition."""
LIGHT_ITEMS = 100
"""A request with more items is heavy."""

# ---- memory

LITTLE_RESPONSE_BYTES = 64 << 10
"""A response may always have so many bytes of records."""
SHORT_RESPONSE_BYTES = 64 << 20
"""Of all responses. Above this, a Fetch gets only a little, or a single batch."""
FULL_RESPONSE_BYTES = 96 << 20
"""Above this, it gets no larger batch either."""
MAX_RESPONSES_BYTES = 160 << 20
"""Above this, the clients that have taken nothing for the longest time lose their connections."""
MAX_SESSION_PARTITIONS = 200_000
"""In all fetch sessions. Further clients fetch without a session."""
MAX_POLLS_BYTES = 64 << 20
"""Of all long polls. A Fetch that does not fit in is answered without waiting."""
LARGE_POLLS_BYTES = 48 << 20
"""Large polls fill the sum only so far, so that small ones still have room."""


class Holdings:
    """How much each holder has of something, and the sum."""

    def __init__(self) -> None:
        self.used = 0
        self.held: dict[object, int] = {}

    def hold(self, holder: object, amount: int) -> None:
        """The holder now has so much in all."""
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
        self.unpacking = asyncio.Lock()
        """Held while a thread reads the records of a batch, which may take 100 MiB."""
