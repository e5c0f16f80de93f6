"""Saves the damage that the scrubber has found, and its progress, in a file. Losing it costs only a new check."""

import logging
from pathlib import Path

from penstock.node.partitions.repair.repairer import Damage
from penstock.node.process.message_file import load_message, save_message
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.cluster_service_pb2 import CheckStoreResponse, DamagedRange

LOG = logging.getLogger(__name__)
FILE = "store-check"


def load(path: Path) -> CheckStoreResponse:
    """Read the file. One that is missing or damaged counts as empty."""
    return load_message(path, CheckStoreResponse)


def save(path: Path, findings: CheckStoreResponse) -> None:
    """Replace the file, or log why that fails."""
    try:
        save_message(path, findings)
    except OSError as error:
        LOG.warning("cannot write %s, so a start may forget what checks have found: %s", path, error)


def described(damage: Damage, image: MetadataImage) -> DamagedRange:
    """Convert a damaged range to its API message. A topic that is not known is named by its id."""
    (topic_id, index), topic = damage.key, image.topics.get(damage.key.topic_id)
    message = DamagedRange(topic_id=topic_id, topic=topic.name if topic else topic_id.hex(), partition=index)
    message.start_offset, message.end_offset, message.file = damage.start, damage.end, damage.file
    message.why_unrepaired, message.lost = damage.why_unrepaired, damage.is_lost
    message.only_outdated_copy = damage.only_outdated_copy
    return message
