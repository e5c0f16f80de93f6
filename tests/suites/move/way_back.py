"""The way back after the first write: MirrorMaker 2 copies from Penstock to Kafka, with the settings of the manual.

Offsets change on that way. Each record arrives at least once and in order, and groups may repeat some, but skip none.
"""

from collections.abc import Mapping
from functools import partial

from benchmarks.peers.kafka.jars import CONNECT_POM
from tests.suites.applications.clients import Clients
from tests.suites.applications.harness import Harness, kafka_jars
from tests.suites.applications.judge import complaint, exactly_once
from tests.suites.move import judge
from tests.suites.move.programs import CUSTOMERS, GroupReader
from tests.suites.move.workload import TOPICS, Workload, read

MAIN = "org.apache.kafka.connect.mirror.MirrorMaker"


def move_back(
    harness: Harness, workload: Workload, penstock: Clients, kafka: Clients, settings: Mapping[str, str]
) -> None:
    """Move programs that run at Penstock, whose producers are stopped, to the Kafka that they came from."""
    for topic in TOPICS:
        kafka.delete(topic)
    harness.wait("back.old-topics-are-gone", lambda: [topic for topic in TOPICS if kafka.leaders(topic)])
    before = penstock.topics()
    file = harness.properties("mirror-maker", settings)
    program = harness.start_java("mirror-maker", kafka_jars(CONNECT_POM), MAIN, file, "--clusters", "kafka")
    workload.start_writers(settings["penstock.bootstrap.servers"])
    harness.wait("back.topics-are-made", lambda: [topic for topic in TOPICS if not kafka.leaders(topic)])
    workload.flow("back.run-beside-mirror-maker")

    finished, behind = workload.groups
    behind.stop()
    workload.write_more("back.one-group-is-behind")
    workload.stop_writers("back.producers-stop")
    workload.read_up("back.reaches-the-end", [finished])
    finished.stop()
    for topic in TOPICS:
        harness.wait(f"back.{topic}.each-record", partial(_differences, penstock, kafka, topic))
    harness.wait("back.offsets-at-the-end-are-exact", partial(_not_at_the_end, kafka, finished))
    harness.wait("back.offsets-behind-are-translated", partial(_at_the_start, kafka, behind))
    harness.stop(program)
    harness.check("back.makes-no-topic-in-penstock", sorted(penstock.topics() - before))

    for group in workload.groups:
        group.start(settings["kafka.bootstrap.servers"])
    workload.start_writers(settings["kafka.bootstrap.servers"])
    workload.flow("back.skips-nothing")
    harness.check("back.no-aborted-record", judge.none_of(workload.aborted(), finished.read() + behind.read()))
    harness.check("back.repeats-nothing-from-the-end", complaint("repeated", judge.repeated(*finished.runs[-2:])))


def _differences(penstock: Clients, kafka: Clients, topic: str) -> list[str]:
    if topic != CUSTOMERS:
        return judge.same_order(read(penstock, topic), read(kafka, topic))
    written, copies = judge.last_of_each_key(read(penstock, topic)), judge.last_of_each_key(read(kafka, topic))
    return exactly_once([one.content for one in written], [one.content for one in copies])


def _not_at_the_end(kafka: Clients, group: GroupReader) -> list[str]:
    offsets = {topic: kafka.committed(group.name, topic) for topic in group.topics}
    ends = {topic: [end for _, end in kafka.bounds(topic)] for topic in group.topics}
    return [] if offsets == ends else [f"{group.name} has the offsets {offsets}, not {ends}"]


def _at_the_start(kafka: Clients, group: GroupReader) -> list[str]:
    """The group has read most of each partition. MirrorMaker may set it back, the more the further it is behind."""
    return [
        f"{group.name} is at {offset} of {end} in {topic}"
        for topic in group.topics
        for offset, (_, end) in zip(kafka.committed(group.name, topic), kafka.bounds(topic), strict=True)
        if offset < end // 2
    ]
