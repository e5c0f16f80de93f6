"""Checks that a requested move still fits the partition that it was planned from (rule 123). Pure.

It compares the replicas, and not the partition_epoch: that also rises with each change of the leader or the ISR, which
makes no plan wrong. The command then carries the partition_epoch of the image that was checked, so nothing can come
between the check and the move. A topic that was created again has another id, so the command itself is refused.
"""

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.image import MetadataImage


def outdated(image: MetadataImage, asked: controller.PartitionTarget) -> pb.ChangeResult | None:
    """Return the refusal of a move that was planned from other replicas, or None. A repeated request is not refused."""
    info = image.partition(asked.topic_id, asked.partition)
    expected = tuple(asked.expected_replicas)
    if info is None or not expected or info.settled in {expected, tuple(asked.replicas)}:
        return None
    now = f"{'is moving to' if info.target else 'is on'} nodes {list(info.settled)}"
    text = f"partition {info.partition} {now}, but its move was planned from {list(expected)}: plan again"
    return pb.ChangeResult(refusal=pb.REFUSAL_STALE, detail=text)
