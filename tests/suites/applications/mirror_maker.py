"""MirrorMaker 2 copies topics, their settings and a group's offsets from a real Kafka broker.

By default it promises each record at least once, in the same partition and order.
"""

from collections.abc import Hashable, Iterable

from confluent_kafka import Message

from benchmarks.peers.kafka.jars import CONNECT_POM
from tests.suites import running
from tests.suites.applications import judge
from tests.suites.applications.clients import PARTITIONS, WEEK_MS, Clients, number_in_key
from tests.suites.applications.harness import Harness, Load, kafka_jars, kill_node, play
from tests.suites.results import Result

TOPICS = {
    "orders": {"retention.ms": WEEK_MS},
    "customers": {"cleanup.policy": "compact", "retention.ms": WEEK_MS, "retention.bytes": str(2**30)},
    "documents": {"max.message.bytes": "52428800"},
}
"""Each record has a key of its own, so compaction removes none."""
GROUP = "billing"
BACKLOG = 300
UNREAD = 10
"""The records of each partition that the group has yet to read in the end."""
LARGE_BYTES = 900_000
"""Of every 500th document. With its defaults, MirrorMaker sends at most 1 MiB."""
SETTINGS = {
    "clusters": "kafka,penstock",
    "kafka->penstock.enabled": "true",
    "sync.group.offsets.enabled": "true",
    "offset-syncs.topic.replication.factor": 1,  # this topic is in Kafka, which has one broker
    "emit.checkpoints.interval.seconds": 2,  # these two are a minute by default
    "sync.group.offsets.interval.seconds": 2,
}


def run() -> list[Result]:
    """Run the suite. Raises UnavailableError."""
    return play("mirror-maker", _scenario)


def _scenario(harness: Harness) -> None:
    libraries = kafka_jars(CONNECT_POM)
    kafka_jars()
    kafka = harness.enter_context(running.kafka(harness.folder, {"min.insync.replicas": "1"}))
    cluster = harness.enter_context(running.cluster(nodes=3))
    source, target = Clients(harness, kafka), Clients(harness, cluster.bootstrap)
    for topic, settings in TOPICS.items():
        source.create(topic, settings)
    outputs = {topic: target.follow(_mirrored(topic), number_in_key) for topic in TOPICS}
    load = Load(harness, lambda numbers: _write(source, numbers), outputs)
    load.write(BACKLOG)
    harness.wait("kafka.group-begins", lambda: source.commit(GROUP, "orders", 1))

    addresses = {"kafka.bootstrap.servers": kafka, "penstock.bootstrap.servers": cluster.bootstrap}
    file = harness.properties("mirror-maker", {**SETTINGS, **addresses})
    main = "org.apache.kafka.connect.mirror.MirrorMaker"
    program = harness.start_java("mirror-maker", libraries, main, file, "--clusters", "penstock")
    load.flow("flows")
    kill_node(cluster, target.leaders(_mirrored("orders")).values())
    load.flow("flows-after-kill")
    load.drain("catches-up")

    position = load.written // PARTITIONS - UNREAD
    harness.wait("kafka.group-moves", lambda: source.commit(GROUP, "orders", position))
    harness.wait("group.follows", lambda: _in_backlog(target.committed(GROUP, _mirrored("orders"))))
    harness.stop(program)
    for topic, settings in TOPICS.items():
        originals, copies = _contents(source.read(topic)), _contents(target.read(_mirrored(topic)))
        harness.check(f"{topic}.each-record", judge.in_order(originals, dict.fromkeys(copies)))
        harness.check(f"{topic}.settings", judge.settings(settings, target.settings(_mirrored(topic))))
    harness.check("group.skips-nothing", _skipped(source, target, position))


def _mirrored(topic: str) -> str:
    return f"kafka.{topic}"


def _write(source: Clients, numbers: range) -> None:
    for number in numbers:
        for topic in TOPICS:
            value = f"{topic} {number}".encode()
            is_large = topic == "documents" and number % 500 == 0
            source.send(topic, number, value.ljust(LARGE_BYTES if is_large else 0), headers={"origin": value[:20]})


def _contents(records: Iterable[Message]) -> list[tuple[Hashable, Hashable]]:
    """Return the partition of each record, and all else that a copy keeps."""
    return [(one.partition(), (one.key(), one.timestamp(), tuple(one.headers() or ()), one.value())) for one in records]


def _in_backlog(offsets: list[int]) -> list[str]:
    """MirrorMaker translates offsets roughly: it may set a group back by a few times `offset.lag.max`, which is 100."""
    return judge.complaint("offsets still at the beginning", [one for one in offsets if one <= BACKLOG // PARTITIONS])


def _skipped(source: Clients, target: Clients, position: int) -> list[str]:
    """Complain of the records that the group has not read in Kafka, and would not read in Penstock."""
    offsets = target.committed(GROUP, _mirrored("orders"))
    unread = {number_in_key(one) for one in source.read("orders") if one.offset() >= position}
    ahead = {number_in_key(one) for one in target.read(_mirrored("orders")) if one.offset() >= offsets[one.partition()]}
    return judge.complaint("skipped", sorted(unread - ahead))
