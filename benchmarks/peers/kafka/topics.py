"""Administration of the brokers: waiting for them, creating topics, and electing leaders."""

import time
from collections import Counter
from collections.abc import Callable

from confluent_kafka import ElectionType, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]  # the package's exports are not marked as such
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
    TopicMetadata,
)

from benchmarks.peers.kafka.config import flush_messages, replica_assignment, topic_config
from benchmarks.workloads import Workload

REQUEST_TIMEOUT_S = 30.0
SERVING_TIMEOUT_S = 60.0
"""How long to wait for brokers, or for the leaders of a topic."""
_POLL_S = 0.1
_DEFAULT_FLUSH = "log.flush.interval.messages"
_FATAL_ONLY = 2
"""log_level. Hides refused connections while brokers are starting."""


class Administrator:
    """A connection to the brokers."""

    def __init__(self, bootstrap: str) -> None:
        self._client = AdminClient({"bootstrap.servers": bootstrap, "log_level": _FATAL_ONLY})

    def wait_brokers(self, count: int) -> None:
        """Wait until `count` brokers are ready. Raises TimeoutError."""
        _wait(lambda: len(self._client.list_topics(timeout=REQUEST_TIMEOUT_S).brokers) == count, f"{count} brokers")

    def create(self, workload: Workload, brokers: int, *, synced: bool) -> None:
        """Create a workload's topic and wait for its assigned leaders and for all replicas to be in sync."""
        topic = NewTopic(
            workload.name,
            num_partitions=workload.partitions,
            replica_assignment=replica_assignment(workload, brokers),
            config=topic_config(workload, synced=synced),
        )
        self._client.create_topics([topic], request_timeout=REQUEST_TIMEOUT_S)[workload.name].result()
        _wait(lambda: self._is_ready(workload, brokers), f"leaders of {workload.name}")

    def lead_as_assigned(self, workload: Workload, brokers: int) -> None:
        """After a restart, make the first replica of every partition its leader again."""
        wanted = [TopicPartition(workload.name, partition) for partition in range(workload.partitions)]
        _wait(lambda: self._are_in_sync(workload), f"replicas of {workload.name}")
        self._client.elect_leaders(ElectionType.PREFERRED, wanted).result()  # its timeouts raise SystemError
        _wait(lambda: self._is_ready(workload, brokers), f"leaders of {workload.name}")

    def check_flush(self, topic: str, *, synced: bool) -> None:
        """Raise ValueError if the brokers use another flush.messages for the topic than the mode says."""
        _wait(lambda: self._flush_messages(topic) is not None, f"configuration of {topic}")
        found, wanted = self._flush_messages(topic), flush_messages(synced=synced)
        if found != wanted:
            raise ValueError(f"flush.messages of {topic} is {found}, not {wanted}")

    def set_internal_flush(self, *, synced: bool) -> None:
        """Set flush.messages of the topics for offsets, transactions and share groups, as far as they exist."""
        wanted = flush_messages(synced=synced)
        change = ConfigEntry("flush.messages", wanted, incremental_operation=AlterConfigOpType.SET)
        topics = [name for name in self._client.list_topics(timeout=REQUEST_TIMEOUT_S).topics if name.startswith("__")]
        for topic in topics:
            resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[change])
            self._client.incremental_alter_configs([resource], request_timeout=REQUEST_TIMEOUT_S)[resource].result()
        _wait(lambda: all(self._flush_messages(topic) == wanted for topic in topics), "change of flush.messages")

    def set_default_flush(self, brokers: int, *, synced: bool) -> None:
        """Set flush.messages of all topics that do not have their own, and wait until each broker uses it."""
        wanted = flush_messages(synced=synced)
        if self._default_flushes(brokers) != {wanted}:
            change = ConfigEntry(_DEFAULT_FLUSH, wanted, incremental_operation=AlterConfigOpType.SET)
            for number in range(brokers):  # librdkafka cannot name the default of all brokers
                broker = ConfigResource(ConfigResource.Type.BROKER, str(number + 1), incremental_configs=[change])
                self._client.incremental_alter_configs([broker], request_timeout=REQUEST_TIMEOUT_S)[broker].result()
            _wait(lambda: self._default_flushes(brokers) == {wanted}, f"change of {_DEFAULT_FLUSH}")

    def _default_flushes(self, brokers: int) -> set[str]:
        resources = [ConfigResource(ConfigResource.Type.BROKER, str(number + 1)) for number in range(brokers)]
        answers = [self._client.describe_configs([one], request_timeout=REQUEST_TIMEOUT_S)[one] for one in resources]
        return {str(answer.result()[_DEFAULT_FLUSH].value) for answer in answers}

    def _flush_messages(self, topic: str) -> str | None:
        """Return the topic's flush.messages, or None if the broker does not know the topic yet."""
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic)
        try:
            answer = self._client.describe_configs([resource], request_timeout=REQUEST_TIMEOUT_S)[resource].result()
        except KafkaException as error:
            if error.args[0].code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
                return None
            raise
        return str(answer["flush.messages"].value)

    def _topic(self, workload: Workload) -> TopicMetadata | None:
        return self._client.list_topics(workload.name, timeout=REQUEST_TIMEOUT_S).topics.get(workload.name)

    def _are_in_sync(self, workload: Workload) -> bool:
        topic = self._topic(workload)
        return (
            topic is not None
            and len(topic.partitions) == workload.partitions
            and all(len(partition.isrs) == workload.replication for partition in topic.partitions.values())
        )

    def _is_ready(self, workload: Workload, brokers: int) -> bool:
        topic = self._topic(workload)
        if topic is None or not self._are_in_sync(workload):
            return False
        wanted = Counter(replicas[0] for replicas in replica_assignment(workload, brokers))
        return Counter(partition.leader for partition in topic.partitions.values()) == wanted


def _wait(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + SERVING_TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"no {what} within {SERVING_TIMEOUT_S:.0f} s")
        time.sleep(_POLL_S)
