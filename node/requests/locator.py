"""Finds the partition that a request names, or returns the reason why this node cannot serve it."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from penstock.node.cluster.metadata_propagation import MetadataPropagationWaiter
from penstock.node.coordinators.transaction.owners import ProducerIdOwnerCache
from penstock.node.network.stall_detector import PartitionState
from penstock.node.partitions import Partition
from penstock.node.process.counters import OTHER_RACK, SAME_RACK, UNKNOWN_RACK, NodeCounters
from penstock.node.requests.schema_barrier import (
    UnknownSchemaBarrier,
)
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, PartitionInfo, TopicInfo
from penstock.raft.metadata.schemas import SchemaRegistryImage
from penstock.raft.metadata.view import MetadataCache
from penstock.storage import PartitionKey

TOPIC_ID_BYTES = 16
OFFSETS_ADVICE = ". For commits and lag, use OffsetFetch, `penstock group lag` or the metric penstock_group_lag_records"
FIRST_POLL_MS, LONGEST_POLL_MS = 5, 100
"""The first and the longest polling pause: a new log takes a sync or two, and thousands of them take seconds."""
USABLE_S = 5.0
"""The longest wait for new partitions to become usable. After that, clients retry by themselves."""


class LocalPartitionLookup(Protocol):
    """The lookup of this node's replicas."""

    def find(self, key: PartitionKey) -> Partition | None:
        """Return this node's replica, or None."""
        ...


class PartitionLocator:
    """The lookup of partitions by topic id, in the applied metadata and among this node's replicas."""

    def __init__(  # noqa: PLR0913  its users find these through it
        self,
        node_id: int,
        view: MetadataCache,
        replicas: LocalPartitionLookup,
        serving: Callable[[], bool],
        *,
        barrier: Callable[[float], Awaitable[int]],
        counters: NodeCounters,
        rack: str,
        owners: ProducerIdOwnerCache,
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._replicas = replicas
        self._serving = serving
        self.late_schemas = UnknownSchemaBarrier(barrier)
        """Catches up with the metadata before a schema id, or a topic, is reported as unknown."""
        self.counters = counters
        """The counters in which the locator's users count errors."""
        self.rack = rack
        """This node's rack."""
        self.owners = owners
        """The transactional id that has each producer id, for checks of ACLs."""

    @property
    def image(self) -> MetadataImage:
        """The applied metadata."""
        return self._view.image

    def schemas(self) -> SchemaRegistryImage:
        """Return the schema registry in the applied metadata. Any thread may call this."""
        return self._view.image.schemas

    def leader_of(self, topic_id: bytes, index: int) -> Partition:
        """Return this node's replica if it leads. Raises UNKNOWN_TOPIC, UNKNOWN_PARTITION, NOT_LEADER and others."""
        self.check_serving()
        return self.leading(topic_id, index)

    def replica_of(self, topic_id: bytes, index: int) -> Partition:
        """Do the same as `leader_of`, but return this node's replica in any role."""
        self.check_serving()
        return self._replicas.find(PartitionKey(topic_id, index)) or self.leading(topic_id, index)

    def locality_of(self, rack: str) -> str:
        """Return where a consumer that names this rack is. Followers serve only those in SAME_RACK."""
        if not rack or not self.rack:
            return UNKNOWN_RACK
        return SAME_RACK if rack == self.rack else OTHER_RACK

    def leading(self, topic_id: bytes, index: int) -> Partition:
        """Do the same as `leader_of`, after a call of `check_serving`."""
        partition = self._replicas.find(new(PartitionKey, (topic_id, index)))
        if partition is not None and partition.is_leader:
            return partition
        topic, info = self.known(topic_id, index)
        raise self._not_leader(topic, info)

    def state_of(self, key: tuple[bytes, int]) -> PartitionState | None:
        """Return what tells whether a partition is stalled, or None if it does not exist."""
        topic_id, index = key
        topic = self._view.image.topics.get(topic_id)
        if topic is None or not 0 <= index < len(topic.partitions):
            return None
        info = topic.partitions[index]
        led = self._replicas.find(PartitionKey(topic_id, index)) if info.leader == self._node_id else None
        lacks_replicas = info.copies(info.isr) < topic.config.min_insync_replicas
        mark = None if led is None else led.high_watermark
        return PartitionState(topic.name, (info.leader, info.isr), info.leader != NO_LEADER, lacks_replicas, mark)

    async def leads(self, topic_id: bytes) -> None:
        """Return when this node leads all partitions of a topic that the metadata makes it lead."""
        backoff = Backoff(initial_ms=FIRST_POLL_MS, max_ms=LONGEST_POLL_MS)
        while any(self._is_becoming_leader(topic_id, info) for info in self._partitions_of(topic_id)):
            pause_s = backoff.next_s()  # the replicas have no event for this, and it is rare
            await asyncio.sleep(pause_s)

    def _partitions_of(self, topic_id: bytes) -> Sequence[PartitionInfo]:
        topic = self.image.topics.get(topic_id)
        return () if topic is None else topic.partitions

    def _is_becoming_leader(self, topic_id: bytes, info: PartitionInfo) -> bool:
        partition = self._replicas.find(PartitionKey(topic_id, info.partition))
        return info.leader == self._node_id and (partition is None or not partition.is_leader)

    def _not_leader(self, topic: TopicInfo, info: PartitionInfo) -> PenstockError:
        """Return NOT_LEADER with the leader's address, or LEADER_NOT_AVAILABLE if there is none yet."""
        details = {"topic": topic.name, "partition": str(info.partition), "leader_epoch": str(info.leader_epoch)}
        name = f"partition {info.partition} of {topic.name!r}"
        if info.leader == NO_LEADER:
            text = f"{name} has no leader now; ISR {list(info.isr)}, ELR {list(info.elr)}"
            return PenstockError(Reason.LEADER_NOT_AVAILABLE, text, details)
        if info.leader == self._node_id:
            return PenstockError(Reason.LEADER_NOT_AVAILABLE, f"this node will soon lead {name}; try again", details)
        node = self.image.nodes.get(info.leader)
        details["leader"] = str(info.leader)
        if node is not None:
            details |= {"host": node.client_address.host, "port": str(node.client_address.port)}
        text = f"this node does not lead {name}; node {info.leader} does"
        return PenstockError(Reason.NOT_LEADER, text, details)

    def is_serving(self) -> bool:
        """Return whether this node may serve requests now."""
        return self._serving()

    def check_serving(self) -> None:
        """Raise NOT_SERVING if this node may not serve requests now."""
        if not self._serving():
            raise PenstockError(
                Reason.NOT_SERVING, "this node is starting, stopping, or cut off from the controller; try another node"
            )

    def known(self, topic_id: bytes, index: int) -> tuple[TopicInfo, PartitionInfo]:
        """Return a partition's metadata. Raises UNKNOWN_TOPIC, UNKNOWN_PARTITION."""
        topic = self.topic_of(topic_id)
        return topic, partition_of_topic(topic, index)

    def topic_of(self, topic_id: bytes) -> TopicInfo:
        """Return the topic with this id. Raises UNKNOWN_TOPIC."""
        if len(topic_id) != TOPIC_ID_BYTES:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"topic_id has {len(topic_id)} bytes, not {TOPIC_ID_BYTES}")
        topic = self._view.image.topics.get(topic_id)
        if topic is None:
            self.check_serving()  # outdated metadata must not report a topic as unknown
            text = f"no topic has the id {topic_id.hex()}; it may have been deleted and created again"
            raise PenstockError(Reason.UNKNOWN_TOPIC, text, {"topic_id": topic_id.hex()})
        return topic

    def topic_named(self, name: str) -> TopicInfo:
        """Return the topic with this name. Raises UNKNOWN_TOPIC."""
        image = self._view.image
        topic_id = image.topic_ids.get(name)
        if topic_id is None:
            self.check_serving()
            advice = OFFSETS_ADVICE if name == "__consumer_offsets" else ""
            raise PenstockError(Reason.UNKNOWN_TOPIC, f"no topic is named {name!r}{advice}", {"topic": name})
        return image.topics[topic_id]

    def explain(self, error: PenstockError, topic_id: bytes, index: int) -> PenstockError:
        """Add the leader's address to NOT_LEADER. Make an unknown schema id retriable while it may only be late."""
        if error.reason is not Reason.NOT_LEADER:
            return self.late_schemas.answer(error)
        try:
            return self._not_leader(*self.known(topic_id, index))
        except PenstockError as gone:
            return gone


def partition_of_topic(topic: TopicInfo, index: int) -> PartitionInfo:
    """Return the topic's partition with this index. Raises UNKNOWN_PARTITION."""
    if not 0 <= index < len(topic.partitions):
        text = f"topic {topic.name!r} has partitions 0 to {len(topic.partitions) - 1}, not {index}"
        raise PenstockError(Reason.UNKNOWN_PARTITION, text, {"topic": topic.name, "partition": str(index)})
    return topic.partitions[index]


class NewPartitionWaiter:
    """Waits until new partitions can be used, so that a client's first request after `create_topic` needs no retry.

    Loop thread only.
    """

    def __init__(self, view: MetadataCache, locator: PartitionLocator, others: MetadataPropagationWaiter) -> None:
        self._view = view
        self._locator = locator
        self._others = others

    async def until_usable(self, topic_id: bytes, version: int, timeout_s: float) -> None:
        """Return when every serving node knows the topic, and has become the leader of its partitions.

        Gives up without an error after half the caller's timeout at the latest, since the partitions do exist.
        """
        wait_s = min(USABLE_S, timeout_s / 2)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._view.wait_for(version, wait_s)
                await asyncio.gather(
                    self._locator.leads(topic_id), self._others.apply(version, wait_s, topic_id=topic_id)
                )
