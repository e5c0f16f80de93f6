"""Describes the topics of a Kafka cluster."""

import asyncio
from collections.abc import Callable, Sequence

from penstock.client.mirror.errors import MirrorError, SourceUnavailableError
from penstock.client.mirror.kafka.cluster import Cluster, chunks
from penstock.client.mirror.kafka.messages import DESCRIBE_CONFIGS, ErrorCode, error_text, shown
from penstock.client.mirror.kafka.metadata import TopicMetadata
from penstock.client.mirror.kafka.topic_config import KafkaSetting, converted_config
from penstock.client.mirror.source import SourceTopic

TOPICS_PER_REQUEST = 200
ATTEMPTS = 3
"""A topic may be deleted between two requests, or be too new for the broker that gets the second."""
PAUSE_S = 0.2
_TOPIC = 2
"""Kafka's number for the type of resource."""
_SET_BY_TOPIC = 1
"""Kafka's number for the source of a setting."""


def is_internal(name: str) -> bool:
    """Whether a topic holds the state of the cluster, or of a service that Penstock has in another form."""
    return name == "_schemas" or name.startswith(("__", "_confluent", "_redpanda."))


async def describe_topics(
    cluster: Cluster, is_wanted: Callable[[str], bool], *, verifies: bool
) -> dict[str, SourceTopic]:
    """Return the wanted topics, and let the cluster keep their leaders."""
    for _ in range(ATTEMPTS - 1):
        try:
            return await _describe(cluster, is_wanted, verifies=verifies)
        except _ChangedError:
            await asyncio.sleep(PAUSE_S)
    return await _describe(cluster, is_wanted, verifies=verifies)


class _ChangedError(SourceUnavailableError):
    """A topic is being created or deleted."""


async def _describe(cluster: Cluster, is_wanted: Callable[[str], bool], *, verifies: bool) -> dict[str, SourceTopic]:
    everything = (await cluster.metadata(None)).topics
    topics = {
        name: topic
        for name, topic in sorted(everything.items())
        if not topic.is_internal and not is_internal(name) and is_wanted(name)
    }
    for name, topic in topics.items():
        _check(name, topic, verifies=verifies)
    cluster.topics = {name: everything[name] for name in (*cluster.topics, *topics) if name in everything}
    found = {}
    for names in chunks(list(topics), TOPICS_PER_REQUEST):
        for name, settings in (await _settings(cluster, names)).items():
            topic, replicas = topics[name], max(1, topics[name].replication_factor)
            topic_id, partitions = topic.topic_id if verifies else b"", max(topic.leaders) + 1
            found[name] = SourceTopic(name, topic_id, partitions, replicas, *converted_config(settings, replicas))
    return found


def _check(name: str, topic: TopicMetadata, *, verifies: bool) -> None:
    if not topic.leaders:
        raise _ChangedError(f"the source tells no partitions of topic {shown(name)}: {error_text(topic.error_code)}")
    if verifies and not topic.topic_id:
        raise MirrorError(
            f"topic {shown(name)} has no id at the source, so the mirror could not notice if it is made again. "
            "Raise the brokers' inter.broker.protocol.version to 2.8 or more, or accept that with --unverified"
        )


async def _settings(cluster: Cluster, names: Sequence[str]) -> dict[str, dict[str, KafkaSetting]]:
    resources = [{"resource_type": _TOPIC, "resource_name": name, "configuration_keys": None} for name in names]
    response = await cluster.call_any(DESCRIBE_CONFIGS, {"resources": resources})
    results, found = {result.resource_name: result for result in response.results}, {}
    for name in names:
        result = results.get(name)
        if result is not None and result.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
            raise MirrorError(
                f"the mirror cannot read the settings of topic {shown(name)}: give its user the permission "
                "DESCRIBE_CONFIGS on the topic at the source, or leave the topic out"
            )
        if result is None or result.error_code or not result.configs:
            cause = error_text(result.error_code, result.error_message) if result and result.error_code else "no answer"
            raise _ChangedError(f"the source tells no settings of topic {shown(name)}: {cause}")
        found[name] = {
            one.name: KafkaSetting(one.value, one.config_source == _SET_BY_TOPIC)
            for one in result.configs
            if one.value is not None
        }
    return found
