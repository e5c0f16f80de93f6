"""The settings of members and of Kafka's broker, chosen so that both systems work with the same ones. Pure.

| | here | Kafka's default | Penstock |
| --- | --- | --- | --- |
| heartbeat, classic | 3 s | 3 s | the client's |
| heartbeat, KIP-848 | 3 s | 5 s | 3 s, and less while partitions move |
| session, classic | 10 s | 45 s | the client's |
| session, KIP-848 | 45 s | 45 s | 45 s |
| initial rebalance delay | none | 3 s | none |
| least time between two assignments, KIP-848 | none | 1 s | none |
| assigns within the heartbeat, KIP-848 | yes | no | yes |
| max.poll.interval.ms | 15 s | 300 s | the client's |
"""

from enum import StrEnum

HEARTBEAT_S = 3
MAX_POLL_INTERVAL_S = 15
CLASSIC_SESSION_S = 10
"""librdkafka allows no session that is longer than max.poll.interval.ms."""
CONSUMER_SESSION_S = 45

BROKER = {
    "group.consumer.heartbeat.interval.ms": str(HEARTBEAT_S * 1000),
    "group.consumer.min.heartbeat.interval.ms": str(HEARTBEAT_S * 1000),
    "group.consumer.session.timeout.ms": str(CONSUMER_SESSION_S * 1000),
    "group.consumer.assignment.interval.ms": "0",
    "group.consumer.assignor.offload.enable": "false",
    "group.initial.rebalance.delay.ms": "0",
    "offsets.topic.num.partitions": "4",
    "min.insync.replicas": "1",
    "transaction.state.log.min.isr": "1",
    "log.cleaner.dedupe.buffer.size": str(2 * 1024 * 1024),  # the default would take a third of the heap
}


class Client(StrEnum):
    """A client library."""

    JAVA = "java"
    LIBRDKAFKA = "librdkafka"


class Protocol(StrEnum):
    """How the members of a group rebalance: by KIP-848, or in one of the two ways of the classic protocol."""

    CONSUMER = "consumer"
    EAGER = "eager"
    COOPERATIVE = "cooperative"


_ASSIGNORS = {
    (Client.JAVA, Protocol.EAGER): "org.apache.kafka.clients.consumer.RangeAssignor",
    (Client.JAVA, Protocol.COOPERATIVE): "org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
    (Client.LIBRDKAFKA, Protocol.EAGER): "range",
    (Client.LIBRDKAFKA, Protocol.COOPERATIVE): "cooperative-sticky",
}


def of_member(client: Client, protocol: Protocol, instance_id: str | None) -> dict[str, str]:
    """Return the settings of a member that are not its client's defaults. `instance_id`: None if it is not static."""
    settings = {"max.poll.interval.ms": str(MAX_POLL_INTERVAL_S * 1000)}
    if instance_id is not None:
        settings["group.instance.id"] = instance_id
    if protocol is Protocol.CONSUMER:
        return settings | {"group.protocol": "consumer"}
    return settings | {
        "group.protocol": "classic",
        "partition.assignment.strategy": _ASSIGNORS[client, protocol],
        "heartbeat.interval.ms": str(HEARTBEAT_S * 1000),
        "session.timeout.ms": str(CLASSIC_SESSION_S * 1000),
    }
