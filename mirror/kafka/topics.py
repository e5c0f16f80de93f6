"""Reads the topics of a Kafka cluster for a mirror: their ids, partitions and settings. Leaves out internal topics."""

import asyncio
from collections.abc import Callable, Sequence
from typing import Any

from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.kafka.cluster import Cluster, chunks
from penstock.mirror.kafka.messages import DESCRIBE_CONFIGS, FETCH_0, ErrorCode, error_text, shown
from penstock.mirror.kafka.metadata import TopicMetadata
from penstock.mirror.kafka.topic_config import KafkaSetting, converted_config
from penstock.mirror.source import SourceTopic

TOPICS_PER_REQUEST = 200
ATTEMPTS = 3
"""Describing is repeated, as a topic may be deleted between two requests, or be too new for the second broker."""
EMPTY_ATTEMPTS = 50
"""A broker with ZooKeeper learns of brokers before it learns of topics. So an empty list of topics is believed only
after this many attempts."""
PAUSE_S = 0.2
_TOPIC = 2
"""Kafka's code of the resource type TOPIC."""
_SET_BY_TOPIC = 1
"""Kafka's code of the config source DYNAMIC_TOPIC_CONFIG: the topic itself has the setting."""
_INTERNAL = frozenset({"__consumer_offsets", "__transaction_state", "__share_group_state", "__cluster_metadata"})
"""Kafka's internal topics, in case a broker does not mark them."""
_SERVICE_NAMES = frozenset({"_schemas", "__remote_log_metadata"})
_SERVICE_PREFIXES = (
    "_confluent",
    "_redpanda.",
    "__redpanda.",
    "__amazon_msk_",
    "__CruiseControl",
    "__KafkaCruiseControl",
)
_KSQL_PREFIX = "_confluent-ksql-"
"""ksqlDB is an application, and these topics have its queries and tables."""


def is_of_service(name: str) -> bool:
    """Whether a topic belongs to a service that comes with the cluster. Many grow for as long as that runs."""
    return name in _SERVICE_NAMES or (name.startswith(_SERVICE_PREFIXES) and not name.startswith(_KSQL_PREFIX))


async def describe_topics(
    cluster: Cluster, is_wanted: Callable[[str], bool], *, verifies: bool, with_settings: bool = True
) -> dict[str, SourceTopic]:
    """Return the wanted topics, and let the cluster keep their leaders."""
    for _ in range(ATTEMPTS - 1):
        try:
            return await _describe(cluster, is_wanted, verifies=verifies, with_settings=with_settings)
        except _ChangedError:
            await asyncio.sleep(PAUSE_S)
    return await _describe(cluster, is_wanted, verifies=verifies, with_settings=with_settings)


class _ChangedError(SourceUnavailableError):
    """A topic is being created or deleted."""


async def _describe(
    cluster: Cluster, is_wanted: Callable[[str], bool], *, verifies: bool, with_settings: bool
) -> dict[str, SourceTopic]:
    for _ in range(EMPTY_ATTEMPTS):
        everything = (await cluster.metadata(None)).topics
        if everything or cluster.is_empty or await cluster.brokers.version(cluster.any_address, FETCH_0) is None:
            break
        await asyncio.sleep(PAUSE_S)
    cluster.is_empty = not everything
    topics = {
        name: topic
        for name, topic in sorted(everything.items())
        if not topic.is_internal and name not in _INTERNAL and is_wanted(name)
    }
    for name, topic in topics.items():
        _check(name, topic, verifies=verifies)
    cluster.topics = {name: everything[name] for name in (*cluster.topics, *topics) if name in everything}
    result = {}
    for names in chunks(list(topics), TOPICS_PER_REQUEST):
        settings_by_topic = (
            await _settings(cluster, names) if with_settings else dict.fromkeys(names, "they were not asked for")
        )
        for name, settings in settings_by_topic.items():
            topic_id, partitions = topics[name].topic_id, max(topics[name].leaders) + 1
            replicas = max(1, topics[name].replication_factor)
            problem, values = (settings, {}) if isinstance(settings, str) else ("", settings)
            config, notes = converted_config(values, replicas)
            result[name] = SourceTopic(
                name, topic_id, partitions, replicas, config, notes, problem, is_of_service(name)
            )
    return result


def _check(name: str, topic: TopicMetadata, *, verifies: bool) -> None:
    if not topic.leaders:
        raise _ChangedError(f"the source tells no partitions of topic {shown(name)}: {error_text(topic.error_code)}")
    if verifies and not topic.topic_id:
        raise MirrorError(
            f"topic {shown(name)} has no id at the source, so the mirror could not notice if it is made again. "
            "Raise the brokers' inter.broker.protocol.version to 2.8 or more, or accept that with --unverified"
        )


async def _settings(cluster: Cluster, names: Sequence[str]) -> dict[str, dict[str, KafkaSetting] | str]:
    """Return for each topic its settings, or why they cannot be read."""
    resources = [{"resource_type": _TOPIC, "resource_name": name, "configuration_keys": None} for name in names]
    response = await cluster.call_any(DESCRIBE_CONFIGS, {"resources": resources})
    results = {result.resource_name: result for result in response.results}
    return {name: _settings_of(name, results.get(name)) for name in names}


def _settings_of(name: str, result: Any) -> dict[str, KafkaSetting] | str:
    if result is None or not (result.error_code or result.configs):
        raise _ChangedError(f"the source tells no settings of topic {shown(name)}: no answer")
    if result.error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED:
        return "its settings cannot be read: give the mirror's user the permission DESCRIBE_CONFIGS on it at the source"
    if result.error_code:
        cause = error_text(result.error_code, result.error_message)
        if result.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:
            raise _ChangedError(f"the source tells no settings of topic {shown(name)}: {cause}")
        return f"the source tells no settings of it: {cause}"
    return {
        one.name: KafkaSetting(one.value, one.config_source == _SET_BY_TOPIC)
        for one in result.configs
        if one.value is not None
    }
