"""Decides to which follower a leader redirects a Kafka consumer (KIP-392), and how often (rules 90, 91). Pure.

Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections import OrderedDict
from typing import NamedTuple

from penstock.node.partitions import Partition
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import PartitionKey

SHORTEST_PAUSE_S, LONGEST_PAUSE_S = 2.0, 60.0
"""The bounds on how long a consumer stays at the leader after it has got nothing from a follower."""
PAUSE_PER_LOST_S = 10
"""Within those bounds, the consumer stays at least this many times as long as it was away."""
LONGEST_PAUSE_AFTER_STALL_S = 3600.0
"""The upper bound on that time if records were waiting. Some clients try an unreachable follower for five minutes."""
MAX_REDIRECTS = 50_000
"""How many redirects a node remembers. It forgets the oldest first."""


class _Redirect(NamedTuple):
    """The last redirect of one connection's partition."""

    at_s: float
    offset: int
    pause_s: float
    """The length of the consumer's last pause, or 0 if it has advanced at a follower since."""
    paused_until_s: float | None = None
    """When the pause ends. None if the consumer has not come back to the leader yet."""


class RecentRedirects:
    """The last redirects on all connections of a node, oldest first."""

    def __init__(self) -> None:
        self._recent: OrderedDict[tuple[int, PartitionKey], _Redirect] = OrderedDict()

    def allow(
        self, connection_id: int, partition: PartitionKey, offset: int, now_s: float, *, is_behind: bool = False
    ) -> bool:
        """Return whether a consumer may be redirected now, and remember it if so (rule 91).

        A consumer that has advanced at the follower may go there again at once. Java's client, for one, asks the leader
        whenever its metadata expires. `is_behind`: the partition has records that the consumer has not read.
        """
        key, pause_s = (connection_id, partition), 0.0
        last = self._recent.get(key)
        if last is not None and last.paused_until_s is not None:
            if now_s < last.paused_until_s:
                return False
            pause_s = last.pause_s
        elif last is not None and offset == last.offset:
            longest_s = LONGEST_PAUSE_AFTER_STALL_S if is_behind else LONGEST_PAUSE_S
            for_absence_s = min(PAUSE_PER_LOST_S * (now_s - last.at_s), longest_s)
            pause_s = max(SHORTEST_PAUSE_S, min(2 * last.pause_s, LONGEST_PAUSE_S), for_absence_s)
            self._recent[key] = last._replace(pause_s=pause_s, paused_until_s=now_s + pause_s)
            return False
        self._recent[key] = _Redirect(now_s, offset, pause_s)
        self._recent.move_to_end(key)
        if len(self._recent) > MAX_REDIRECTS:
            self._recent.popitem(last=False)
        return True


def followers_in(rack: str, image: MetadataImage, leading: Partition, offset: int) -> list[int]:
    """Return the followers in a rack that can serve a consumer at this offset (rule 90).

    `image` has the addresses of the consumer's listener.
    """
    nodes = (image.nodes.get(node_id) for node_id in leading.shell.followers_that_serve(offset))
    return [
        node.node_id
        for node in nodes
        if node is not None and node.rack == rack and node.kafka_address and not (node.fenced or node.draining)
    ]
