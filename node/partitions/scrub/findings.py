"""Saves the damage that the scrubber has found, and its progress, in a file. Losing it costs only a new check."""

import logging
import zlib
from contextlib import suppress
from pathlib import Path

from penstock import _system
from penstock.node.partitions.repair.repairer import Damage
from penstock.raft.metadata.image import MetadataImage
from penstock.v1.cluster_service_pb2 import CheckStoreResponse, DamagedRange

LOG = logging.getLogger("penstock.node.partitions.scrub")
FILE = "store-check"


def load(path: Path) -> CheckStoreResponse:
    """Read the file. One that is missing or damaged counts as empty."""
    # The file is a CRC-32 of 4 bytes, then the message. The CRC starts from 1, so a file of zeros is not valid.
    with suppress(OSError):
        if (content := path.read_bytes())[:4] == zlib.crc32(content[4:], 1).to_bytes(4):
            return CheckStoreResponse.FromString(content[4:])
    return CheckStoreResponse()


def save(path: Path, findings: CheckStoreResponse) -> None:
    """Replace the file, or log why that fails."""
    try:
        with path.with_suffix(".new").open("wb") as file:
            file.write(zlib.crc32(body := findings.SerializeToString(), 1).to_bytes(4) + body)
            file.flush()
            _system.sync_file(file.fileno())
        path.with_suffix(".new").replace(path)
    except OSError as error:
        LOG.warning("cannot write %s, so a start may forget what checks have found: %s", path, error)


def described(damage: Damage, image: MetadataImage) -> DamagedRange:
    """Convert a damaged range to its API message. A topic that is not known is named by its id."""
    (topic_id, index), topic = damage.key, image.topics.get(damage.key.topic_id)
    message = DamagedRange(topic_id=topic_id, topic=topic.name if topic else topic_id.hex(), partition=index)
    message.start_offset, message.end_offset, message.file = damage.start, damage.end, damage.file
    message.why_unrepaired, message.lost = damage.why_unrepaired, damage.is_lost
    return message
