"""What a node does, broken: replicas, streams, partitions, sessions, the store."""

from dataclasses import replace
from typing import Any

from penstock.node.cluster.session.core import BrokerLifecycleCore
from penstock.node.partitions import Partition, PartitionReadRequest
from penstock.node.partitions.replicas import ReplicaManager
from penstock.node.partitions.replication.events import IsrProposal, Outputs
from penstock.node.partitions.replication.leader import LeaderCore
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.requests import AppendRequest
from penstock.node.requests.locator import PartitionLocator
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import DropLog
from penstock.v1.common_pb2 import ACKS_LEADER

END_OF_TIME = 1 << 60

# ---- replicas and streams


class FormerReplicasCount(LeaderCore):
    """A removed replica's progress stays, and it joins the ISR again."""

    def _meet_replicas(self, now_ms: int) -> Outputs:
        known = self.__dict__.get("_progress", {})
        super()._meet_replicas(now_ms)
        self._progress = known | self._progress
        return []

    def _expand(self) -> Outputs:
        self._is_isr_full = False
        try:
            return super()._expand()
        finally:
            self._review()


_propose = ReplicaManager.propose


def propose_node_epochs_of_the_view(self: ReplicaManager, replica: ReplicaShell, proposal: IsrProposal) -> None:
    """Rule 7: what is counted is compared with the view's registration, not with that of the fetch."""
    assert self._image is not None
    nodes = self._image.nodes
    counted = tuple((node_id, nodes[node_id].node_epoch) for node_id, _ in proposal.node_epochs)
    changed = replace(proposal, node_epochs=counted)
    core = replica.core
    if core is not None and core.leader is not None:
        core.leader._change.pending = changed
    _propose(self, replica, changed)


_apply = ReplicaManager.apply


def apply_any_view(self: ReplicaManager, image: MetadataImage, node_epoch: int | None, deleted: Any = None) -> None:
    """Rule 26: the view need not include the command that gave this node its node_epoch."""
    if node_epoch is not None and self.node_id in image.nodes:
        nodes = dict(image.nodes)
        nodes[self.node_id] = replace(nodes[self.node_id], node_epoch=node_epoch)
        image = replace(image, nodes=nodes)
    _apply(self, image, node_epoch, deleted)


def drop_unknown(self: ReplicaManager, image: MetadataImage, node_epoch: int | None, deleted: Any = None) -> None:
    """Rule 28: what the image does not have is deleted, however old the image."""
    for key in self.strays():
        if key.topic_id not in image.topics:
            self.submit(DropLog(key))
    _apply(self, image, node_epoch, deleted)


_release = ReplicaManager._release


def release_and_drop(self: ReplicaManager, partition: Partition) -> None:
    """Rule 28: a replica that is removed by a reassignment is deleted."""
    _release(self, partition)
    self.submit(DropLog(partition.key))


def nothing(*_: Any, **__: Any) -> None:
    """What was to be done is not done."""


def no_outputs(*_: Any, **__: Any) -> list[Any]:
    """As `nothing`, where outputs are to be given."""
    return []


def always(*_: Any, **__: Any) -> bool:
    """Whatever is asked: yes."""
    return True


# ---- partitions


_append_batch = Partition.append_batch


def wait_for_local_commit(self: Partition, request: AppendRequest, done: Any) -> None:
    """acks=all is answered as acks=leader is."""
    _append_batch(self, request if request.header.transactional else request._replace(acks=ACKS_LEADER), done)


def finish_all_well(self: Partition, reason: Reason, text: str) -> None:
    """Whoever waits when a leadership ends is told success."""
    committed, _ = self._in_sync.drain(END_OF_TIME)
    written, _ = self._local.drain(END_OF_TIME)
    self._succeed(committed + written)


_readable_end = Partition._readable_end


def readable_to_the_log_end(self: Partition, request: PartitionReadRequest) -> int | None:
    """Rule 12: what is not committed is read."""
    _readable_end(self, request)
    log = self.shell.leading().log
    return log.durable_end if request.offset < log.durable_end else None


_leading, _topic_of = PartitionLocator.leading, PartitionLocator.topic_of
_NAMES: dict[bytes, str] = {}


def _successor(self: PartitionLocator, topic_id: bytes) -> bytes:
    """Rule 24: a topic that was made again takes what is meant for its predecessor."""
    topics = self.image.topics
    _NAMES.update((topic.topic_id, topic.name) for topic in topics.values())
    return self.image.topic_ids.get(_NAMES.get(topic_id, ""), topic_id)


def leading_by_name(self: PartitionLocator, topic_id: bytes, index: int) -> Partition:
    return _leading(self, _successor(self, topic_id), index)


def topic_by_name(self: PartitionLocator, topic_id: bytes):
    return _topic_of(self, _successor(self, topic_id))


# ---- sessions


def wake_at_the_end_of_the_session(self: BrokerLifecycleCore, now_ms: int) -> int | None:
    """As it was: with a request under way a session that is over is waited for in no time, again and again."""
    times = []
    if not self.is_waiting and not self.left:
        times.append(self._due_ms or 0)
    if self._may_serve() and self._heard_ms is not None:
        times.append(self._heard_ms + self._session_timeout_ms)
    return min(times, default=None)


# ---- the store
