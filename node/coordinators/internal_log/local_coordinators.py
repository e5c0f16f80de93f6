"""Creates and closes the coordinators of this node, and finds the one of a group, transactional id or queue.

Each such id belongs to a partition of an internal topic, whose leader coordinates it. Loop thread only.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import NamedTuple, Protocol

from penstock.node.cluster.controller import ControllerClient
from penstock.node.coordinators.internal_log.coordinator import BaseCoordinator, CoordinatorState
from penstock.node.partitions import Partition
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, TopicInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.storage import PartitionKey

RETRY_S = 0.02


def internal_topic(image: MetadataImage, name: str) -> TopicInfo | None:
    """Return an internal topic, or None. A user's topic from before the name was reserved does not count."""
    topic = image.topics.get(image.topic_ids.get(name, b""))
    return topic if topic is not None and topic.internal else None


class LocalReplicaLookup(Protocol):
    """The lookup of this node's replicas."""

    def find(self, key: PartitionKey) -> Partition | None:
        """Return this node's replica, or None."""
        ...


class CoordinatorLeadershipWatcher[Coordinator: BaseCoordinator]:
    """The watcher that creates and closes a coordinator with each leadership of a partition of an internal topic.

    The leadership is read from the partition itself, not from the metadata: a partition leads only after it has durably
    recorded the epoch (rule 26). `create` starts the coordinator of a leadership. `reason_to_close` says why one has
    ended.
    """

    def __init__(
        self,
        topic_name: str,
        replicas: LocalReplicaLookup,
        image: Callable[[], MetadataImage],
        create: Callable[[Partition, int], Coordinator],
        reason_to_close: Callable[[PartitionKey], PenstockError],
    ) -> None:
        self._topic_name = topic_name
        self._replicas = replicas
        self._image = image
        self._create = create
        self._reason_to_close = reason_to_close
        self._watched: dict[PartitionKey, tuple[Partition, Callable[[], None]]] = {}
        self._coordinators: dict[PartitionKey, Coordinator] = {}
        self._closed = False

    def find(self, key: PartitionKey) -> Coordinator | None:
        """Return the coordinator of a partition, or None if this node does not lead it."""
        return self._coordinators.get(key)

    def all(self) -> Iterable[Coordinator]:
        """Return all coordinators of this node."""
        return list(self._coordinators.values())

    def refresh(self) -> None:
        """Check which partitions this node leads. Called when the metadata or the registration changes."""
        if self._closed:
            return
        topic = internal_topic(self._image(), self._topic_name)
        infos = () if topic is None else topic.partitions
        keys = [] if topic is None else [PartitionKey(topic.topic_id, info.partition) for info in infos]
        replicas = {key: replica for key in keys if (replica := self._replicas.find(key)) is not None}
        for key, (watched, unsubscribe) in list(self._watched.items()):
            if replicas.get(key) is not watched:
                unsubscribe()
                del self._watched[key]
                self._end(key)
        for key, replica in replicas.items():
            if key not in self._watched:
                self._watched[key] = (replica, replica.on_progress(partial(self._refresh_partition, key, replica)))
            self._refresh_partition(key, replica)

    def _refresh_partition(self, key: PartitionKey, replica: Partition) -> None:
        """Create or close the coordinator with the leadership.

        Called on every progress of the partition; usually nothing has changed.
        """
        epoch = replica.leader_epoch if replica.is_leader else None
        coordinator = self._coordinators.get(key)
        if coordinator is not None and coordinator.leader_epoch != epoch:
            self._end(key)
            coordinator = None
        if coordinator is None and epoch is not None:
            self._coordinators[key] = self._create(replica, epoch)

    def _end(self, key: PartitionKey) -> None:
        coordinator = self._coordinators.pop(key, None)
        if coordinator is not None:
            coordinator.close(self._reason_to_close(key))

    def close(self) -> None:
        """The node stops: close all coordinators."""
        self._closed = True
        for key, (_, unsubscribe) in self._watched.items():
            unsubscribe()
            self._end(key)
        self._watched.clear()


class CoordinatorKind(NamedTuple):
    """What is coordinated by the leaders of an internal topic."""

    topic: str
    things: str
    """The word for what is coordinated in messages, such as "groups"."""
    index_key: str
    """The key of the partition's index in the metadata of errors."""


class CoordinatorHostNode(NamedTuple):
    """What coordinators need from their node so that they can be found."""

    node_id: int
    image: Callable[[], MetadataImage]
    replicas: LocalReplicaLookup
    check_serving: Callable[[], None]
    """Raises NOT_SERVING."""
    create_topic: Callable[[str, float], Awaitable[None]]
    """Creates an internal topic, with a timeout in seconds. Returns once this node knows the topic."""


class LocalCoordinators[Coordinator: BaseCoordinator]:
    """This node's coordinators of one kind. `create` starts the coordinator of a partition in a leader epoch."""

    def __init__(
        self, kind: CoordinatorKind, host: CoordinatorHostNode, create: Callable[[Partition, int], Coordinator]
    ) -> None:
        self._kind = kind
        self._host = host
        self.check_serving = host.check_serving
        self._leaderships = CoordinatorLeadershipWatcher(
            kind.topic, host.replicas, host.image, create, self._reason_to_close
        )

    # ---- finding a coordinator

    @property
    def topic(self) -> TopicInfo | None:
        """The internal topic, or None if nothing has been coordinated yet."""
        return internal_topic(self._host.image(), self._kind.topic)

    async def create_topic(self, timeout_s: float) -> None:
        """Create the internal topic if it does not exist."""
        if self.topic is None:
            self.check_serving()
            await self._host.create_topic(self._kind.topic, timeout_s)

    async def await_topic(self, timeout_s: float) -> None:
        """Wait until this node knows the internal topic, but not longer than this."""
        deadline = loop_s() + timeout_s
        while self.topic is None and loop_s() < deadline:  # noqa: ASYNC110  ends with the deadline too
            await asyncio.sleep(RETRY_S)

    def at(self, topic: TopicInfo, index: int) -> Coordinator:
        """Return the coordinator of a partition if it is on this node and serves.

        Raises NOT_COORDINATOR (with the coordinator's address), COORDINATOR_LOADING, LEADER_NOT_AVAILABLE, NOT_SERVING.
        """
        self.check_serving()
        coordinator = self._leaderships.find(new(PartitionKey, (topic.topic_id, index)))
        if coordinator is None or coordinator.state is CoordinatorState.CLOSED:
            raise self._not_here(topic, index)
        if coordinator.state is CoordinatorState.LOADING:
            text = f"the coordinator of partition {index} of {self._kind.topic} is still reading its log; try again"
            raise PenstockError(Reason.COORDINATOR_LOADING, text)
        return coordinator

    def all(self) -> Iterable[Coordinator]:
        """Return all coordinators of this node."""
        return self._leaderships.all()

    def _not_here(self, topic: TopicInfo, index: int) -> PenstockError:
        """Return NOT_COORDINATOR with the coordinator's address, or LEADER_NOT_AVAILABLE if there is none."""
        info = topic.partitions[index]
        metadata = {"leader_epoch": str(info.leader_epoch), self._kind.index_key: str(index)}
        name, things = f"partition {index} of {self._kind.topic}", self._kind.things
        if info.leader in {NO_LEADER, self._host.node_id}:
            what = "has no leader now" if info.leader == NO_LEADER else "will soon be led by this node"
            text = f"{name} {what}, so its {things} have no coordinator yet; try again"
            return PenstockError(Reason.LEADER_NOT_AVAILABLE, text, metadata)
        metadata["coordinator"] = str(info.leader)
        node = self._host.image().nodes.get(info.leader)
        if node is not None:
            metadata |= {"host": node.client_address.host, "port": str(node.client_address.port)}
        text = f"this node does not coordinate these {things}; node {info.leader} does, as the leader of {name}"
        return PenstockError(Reason.NOT_COORDINATOR, text, metadata)

    # ---- creating and closing coordinators

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """The metadata changed. Called after this node's replicas have processed the change."""
        self.refresh()
        self._call_each(lambda coordinator: coordinator.on_image(old, new))

    def _call_each(self, call: Callable[[Coordinator], None]) -> None:
        """Call all coordinators. If one fails unexpectedly, the others and the rest of the node go on."""
        for coordinator in self._leaderships.all():
            try:
                call(coordinator)
            except Exception as fault:  # noqa: BLE001  the coordinator logs it
                coordinator.fail(fault)

    def refresh(self) -> None:
        """Check which partitions this node leads. Called when the metadata or the registration changes."""
        self._leaderships.refresh()

    def _reason_to_close(self, key: PartitionKey) -> PenstockError:
        topic = self._host.image().topics.get(key.topic_id)
        if topic is None:
            return PenstockError(Reason.LEADER_NOT_AVAILABLE, f"topic {self._kind.topic} was deleted")
        return self._not_here(topic, key.partition)

    def tick(self, now_ms: int) -> None:
        """Called every few hundred ms. `now_ms`: monotonic time."""
        self._call_each(lambda coordinator: coordinator.tick(now_ms))

    def close(self) -> None:
        """The node stops: close all coordinators."""
        self._leaderships.close()


async def create_internal_topic(controller: ControllerClient, view: MetadataCache, name: str, timeout_s: float) -> None:
    """Create an internal topic, and wait until this node's metadata shows it."""
    response = await controller.ensure_internal_topic(name, timeout_s)
    try:
        await view.wait_for(response.metadata_version, timeout_s)
    except TimeoutError:
        text = f"topic {name} was just created, but this node's metadata does not show it yet; try again"
        raise PenstockError(Reason.METADATA_BEHIND, text) from None
