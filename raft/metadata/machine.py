"""Connects the metadata state machine to Raft: holds the current metadata image, and publishes each new one.

Runs on the consensus thread only. `raft.metadata.state` applies the commands.
"""

from collections.abc import Callable

from penstock.raft.metadata import state
from penstock.raft.metadata.access import AccessSnapshotEncoder
from penstock.raft.metadata.image import EMPTY_IMAGE, MetadataImage
from penstock.raft.metadata.quotas import QuotaSnapshotEncoder
from penstock.raft.metadata.records import GroupSnapshotEncoder, TopicSnapshotEncoder, decode_image, encode_image
from penstock.raft.metadata.schemas import SchemaSnapshotEncoder

PARTITIONS_AT_ONCE = 5_000
"""About this many partitions are encoded for a snapshot in one round of consensus."""


class MetadataStateMachine:
    """The metadata as Raft's ReplicatedStateMachine.

    `publish` receives every image in order; it is usually `MetadataCache.publish`.
    """

    def __init__(self, publish: Callable[[MetadataImage], None]) -> None:
        self._publish = publish
        self.image = EMPTY_IMAGE
        self._topics = TopicSnapshotEncoder()
        self._groups = GroupSnapshotEncoder()
        self._schemas = SchemaSnapshotEncoder()
        self._access = AccessSnapshotEncoder()
        self._quotas = QuotaSnapshotEncoder()

    def apply(self, index: int, command: bytes) -> bytes:
        """Apply a command and return the serialized MetadataResult.

        Raises UnknownCommandError, which stops the node.
        """
        self.image, result = state.apply(self.image, index, command)
        self._publish(self.image)
        return result.SerializeToString(deterministic=True)

    def prepare_snapshot(self) -> bool:
        """Encode a portion of the topics that have changed. Return whether none is left."""
        return self._topics.prepare(self.image.topics, PARTITIONS_AT_ONCE)

    def snapshot(self) -> bytes:
        """Return the complete state in a deterministic encoding."""
        return encode_image(self.image, self._groups, self._schemas, self._access, self._quotas, self._topics)

    def restore(self, index: int, data: bytes) -> None:
        """Replace the complete state. Raises SnapshotError, which stops the node."""
        del index  # the image has its own version, which does not count entries that are not commands
        self.image = decode_image(data)
        self._topics = TopicSnapshotEncoder()  # the former one would keep the former image alive
        self._schemas.encode(self.image.schemas)  # fills the cache, so that the next snapshot blocks Raft less
        self._publish(self.image)
