"""Creates the default dead-letter topic of a queue and one of its topics. Loop thread only."""

from penstock.node.cluster.controller import ControllerClient
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_BATCH_BYTES
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import common_pb2 as common
from penstock.v1 import topic_service_pb2 as v1

TIMEOUT_S = 10.0
FINISHED_MS = 3_600_000
"""A dead letter whose job was retried and is finished is deleted at this age."""


async def create_letter_topic(controller: ControllerClient, view: MetadataCache, name: str) -> None:
    """Create the topic unless it exists, and wait until this node knows it. Raises PenstockError."""
    # Each limit is named, since the operator's defaults for new topics could delete or refuse a letter.
    request = v1.CreateTopicRequest(name=name, partitions=1, unlimited=["retention_time"])
    config = request.config
    config.cleanup_policy, config.retention_bytes = common.CLEANUP_POLICY_DELETE, 0
    config.max_batch_bytes = MAX_BATCH_BYTES
    config.finished_retention_time.FromMilliseconds(FINISHED_MS)
    try:
        if name not in view.image.topic_ids:
            await controller.create_topic(request, TIMEOUT_S, is_exempt_from_quota=True)
    except PenstockError as error:
        if error.reason is not Reason.TOPIC_EXISTS:
            raise
    if name not in view.image.topic_ids:
        raise PenstockError(Reason.METADATA_BEHIND, f"this node does not know topic {name!r} yet")
