"""The topic setting `mirror`: where a topic is copied from, and which process may copy it. Pure.

It is written as the query of a URL, so that each part may have any character.
"""

from dataclasses import dataclass
from urllib.parse import parse_qsl, urlencode

from penstock.protocol.retention_pause import RETENTION_PAUSED

COPYING, CLOSING = "copying", "closing"
PROMOTED_FROM = "mirror.promoted.from="
"""The prefix of the entry of TopicConfig.explicit in which a promoted topic remembers its origin."""
PROMOTED_AT = "mirror.promoted.at="
"""The prefix of the entry with the sum of its partitions' ends at the promotion."""
CHOSEN_TOPICS = "mirror.chosen.topics="
"""The prefix of the entry in which a mirrored topic remembers which topics its mirror copies."""
WITH_USERS = "mirror.chosen.users="
"""The prefix of the entry by which a copy remembers that its mirror keeps users in step."""
MIRROR_ENTRIES = (PROMOTED_FROM, PROMOTED_AT, CHOSEN_TOPICS, WITH_USERS, RETENTION_PAUSED)
"""The entries that are no settings. A mirror copies only the pause, which belongs to the records."""


@dataclass(frozen=True, slots=True)
class MirrorOrigin:
    """The topic that is copied. It never changes while the copy is mirrored."""

    cluster_id: str
    topic: str
    topic_id: bytes
    """Empty if the source has no topic ids."""


@dataclass(frozen=True, slots=True)
class MirrorSetting:
    """The value of the setting."""

    origin: MirrorOrigin
    token: str = ""
    """The random token of the process that may write. If it is empty, a running mirror takes the topic."""
    is_closing: bool = False
    """A promotion holds the topic."""

    def __str__(self) -> str:
        origin = self.origin
        return urlencode(
            {
                "state": CLOSING if self.is_closing else COPYING,
                "cluster": origin.cluster_id,
                "topic": origin.topic,
                "topic_id": origin.topic_id.hex(),
                "token": self.token,
            }
        )

    @classmethod
    def parse(cls, text: str) -> MirrorSetting:
        """Read the setting. Raises ValueError, also if it is empty."""
        parts = dict(parse_qsl(text, keep_blank_values=True, strict_parsing=True))
        if not parts.keys() >= {"state", "cluster", "topic", "topic_id", "token"}:
            raise ValueError("it needs state, cluster, topic, topic_id and token")
        if parts["state"] not in {COPYING, CLOSING}:
            raise ValueError(f"its state is neither {COPYING} nor {CLOSING}")
        origin = MirrorOrigin(parts["cluster"], parts["topic"], bytes.fromhex(parts["topic_id"]))
        return cls(origin, parts["token"], parts["state"] == CLOSING)
