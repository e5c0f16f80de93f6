"""The coordinator of a group of Java's consumers is killed: each member goes on, and no record or commit is lost."""

from functools import partial
from pathlib import Path

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from tests.kafka.clients import programs

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]

MEMBERS = 3
PARTITIONS = 6
ROUND = 600
"""Records that are written at once."""
ROUNDS = 50


def write(kafka: DevCluster, topic: str, values: range) -> None:
    with blocking.Producer(kafka.bootstrap) as producer:
        for value in values:
            producer.send(topic, b"%d" % value, partition=value % PARTITIONS)


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
@pytest.mark.own_cluster
def test_each_member_survives_its_coordinator(kafka: DevCluster, tmp_path: Path, protocol: str) -> None:
    topic, log = f"{protocol}-members", tmp_path / "members.log"
    program = Path(__file__).with_name("ConsumerGroup.java")

    def readers(values: range) -> set[str]:
        """Return who has read these records; nobody: some are missing."""
        found = {int(line[2]): line[0] for line in map(str.split, log.read_text().splitlines()) if len(line) == 3}
        return {found[value] for value in values} if found.keys() >= set(values) else set()

    with blocking.Admin(kafka.bootstrap) as admin:

        def is_shared() -> bool:
            members = [] if topic not in {group.group_id for group in admin.list_groups()} else group().members
            return len(members) == MEMBERS and all(member.partitions for member in members)

        def group():
            return admin.describe_group(topic)

        def is_committed(records: int) -> bool:
            committed = [row.committed.offset for row in group().partitions if row.committed is not None]
            return committed == [records // PARTITIONS] * PARTITIONS

        def written_for_all(first: int) -> int:
            """Write until each member has read a part of a round: they hear of their partitions one after the other."""
            for end in range(first + ROUND, first + ROUNDS * ROUND, ROUND):
                write(kafka, topic, range(end - ROUND, end))
                programs.until(partial(is_committed, end))
                if len(readers(range(end - ROUND, end))) == MEMBERS:
                    return end
            raise AssertionError(f"not all members read: {group()}")

        admin.create_topic(topic, PARTITIONS)
        command = [*programs.java(), str(program), kafka.bootstrap, topic, protocol, str(MEMBERS)]
        with programs.running(command, log):
            programs.until(is_shared)
            before = written_for_all(0)
            coordinator = group().coordinator
            kafka.kill(coordinator)
            written_for_all(before)
            kafka.start([coordinator])
            kafka.wait_serving([coordinator])
