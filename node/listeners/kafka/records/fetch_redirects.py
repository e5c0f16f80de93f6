"""Which follower a leader sends one of Kafka's consumers to (KIP-392), and how often (rules 90, 91). Pure."""

from collections import OrderedDict
from typing import NamedTuple

from penstock.node.partitions import Partition
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import PartitionKey

PAUSE_S = 60.0
"""A consumer that has got nothing from a follower stays at the leader until so long after its redirect."""
MAX_REDIRECTS = 100_000
"""A node remembers so many redirects of the last PAUSE_S. Further consumers stay at the leader meanwhile."""


class _Redirect(NamedTuple):
    """The last redirect of one connection's partition."""

    until_s: float
    offset: int | None
    """Where the consumer stood. None: it has come back from there."""


class RecentRedirects:
    """The redirects of the last PAUSE_S on all connections of a node, oldest first."""

    def __init__(self) -> None:
        self._recent: OrderedDict[tuple[int, PartitionKey], _Redirect] = OrderedDict()

    def allow(self, connection_id: int, partition: PartitionKey, offset: int, now_s: float) -> bool:
        """Return whether a consumer may be redirected now, and remember it if so (rule 91).

        One that has advanced at the follower may go there again at once. Java's client, for one, asks the leader
        whenever its metadata expires.
        """
        recent, key = self._recent, (connection_id, partition)
        while recent and next(iter(recent.values())).until_s <= now_s:
            recent.popitem(last=False)
        last = recent.get(key)
        if last is not None and (last.offset is None or offset <= last.offset):
            recent[key] = last._replace(offset=None)
            return False
        if last is None and len(recent) >= MAX_REDIRECTS:
            return False
        recent[key] = _Redirect(now_s + PAUSE_S, offset)
        recent.move_to_end(key)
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
