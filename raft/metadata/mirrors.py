"""Checks writes to mirrored topics, which are copies of topics in another cluster, and changes of their settings.

The topic setting `mirror` names the source, and has the token of the one process that may write (rule 63). Pure.

The numbered rules are those of docs/internals/replication-rules.md.
"""

from functools import lru_cache

from penstock.protocol.errors import PenstockError
from penstock.protocol.mirror_setting import MirrorSetting
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicConfig, TopicInfo

SETTINGS_KEPT = 16_384
"""Size of the cache of parsed settings: each copied batch needs the token."""

_parsed = lru_cache(maxsize=SETTINGS_KEPT)(MirrorSetting.parse)


def mirror_of(topic: TopicInfo) -> MirrorSetting:
    """Return the setting of a mirrored topic. The controller has checked that it can be read."""
    return _parsed(topic.config.mirror)


def mirrored_topics(image: MetadataImage) -> list[TopicInfo]:
    """Return the mirrored topics, by name."""
    return sorted((topic for topic in image.topics.values() if topic.config.mirror), key=lambda topic: topic.name)


def is_mirrored(image: MetadataImage, topic_id: bytes) -> bool:
    """Return whether the topic exists and is mirrored."""
    topic = image.topics.get(topic_id)
    return topic is not None and bool(topic.config.mirror)


def check_token(topic: TopicInfo, token: str) -> None:
    """Raise MIRROR_FENCED unless the process with this token may write (rule 63). An empty token never may."""
    if not (token and topic.config.mirror and mirror_of(topic).token == token):
        raise _fenced(topic)


def check_expected(topic: TopicInfo, expected_mirror: str) -> None:
    """Raise MIRROR_FENCED if a request expects another setting than the topic has. An empty value is not checked."""
    if expected_mirror and expected_mirror != topic.config.mirror:
        raise _fenced(topic)


def check_change(topic: TopicInfo, config: TopicConfig, expected_mirror: str) -> None:
    """Refuse new settings that change `mirror` in a forbidden way. Call `check_expected` first."""
    if config.mirror == topic.config.mirror:
        return
    if not topic.config.mirror:
        text = f"topic {topic.name!r} is not mirrored, and only a new topic can be: `penstock mirror run` creates it"
        raise PenstockError(Reason.INVALID_CONFIG, text, {"setting": "mirror"})
    if not expected_mirror:
        raise only_by_mirror(topic, "changes its setting mirror")
    if config.mirror and _parsed(config.mirror).origin != mirror_of(topic).origin:
        text = f"{describe_mirror(topic)}, and its source cannot change: mirror the other source into a new topic"
        raise PenstockError(Reason.INVALID_CONFIG, text, {"setting": "mirror"})


def only_by_mirror(topic: TopicInfo, does: str) -> PenstockError:
    """Return the error for a change of a mirrored topic that is not from its mirror."""
    text = f"{describe_mirror(topic)}, and only the mirror {does}; `penstock mirror promote` ends that"
    return PenstockError(Reason.MIRROR_FENCED, text, {"topic": topic.name})


def describe_mirror(topic: TopicInfo) -> str:
    """Say that a topic is mirrored, and from where."""
    return f"topic {topic.name!r} is a mirror of {describe_source(topic.config.mirror)}"


def describe_source(setting: str) -> str:
    """Name the source in a setting `mirror`."""
    origin = _parsed(setting).origin
    return f"{origin.topic!r} in cluster {origin.cluster_id!r}"


def _fenced(topic: TopicInfo) -> PenstockError:
    if not topic.config.mirror:
        text = f"topic {topic.name!r} is not mirrored: it was promoted, or never was a mirror"
    elif mirror_of(topic).is_closing:
        text = f"`penstock mirror promote` has taken topic {topic.name!r}; if it was interrupted, run it again"
    else:
        text = f"another process has taken the mirror of topic {topic.name!r}; `penstock mirror status` shows its state"
    return PenstockError(Reason.MIRROR_FENCED, text, {"topic": topic.name})
