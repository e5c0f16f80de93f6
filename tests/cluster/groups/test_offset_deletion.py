"""A group's offsets of one topic are deleted by `Admin` and by the command line."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from penstock.client import (
    Admin,
    Consumer,
    GroupNotEmptyError,
    InvalidRequestError,
    TopicPartition,
    UnknownGroupError,
    UnknownPartitionError,
    UnknownTopicError,
    blocking,
)
from penstock.client.local.cluster import DevCluster
from tests.commands import run_command
from tests.simulation.scripted import SimulatedCluster, simulated
from tests.waiting import until

pytestmark = pytest.mark.long

OLD = {TopicPartition("old", index): index + 1 for index in range(3)}
KEPT = {TopicPartition("kept", 0): 0}


@pytest.fixture(scope="module")
def admin(node: DevCluster) -> Iterator[blocking.Admin]:
    with blocking.Admin(node.bootstrap) as admin:
        admin.create_topic("old", 3)
        admin.create_topic("kept", 1)
        with blocking.Producer(node.bootstrap) as producer:
            for partition in (*OLD, *OLD, *OLD):
                producer.send("old", b"", partition=partition.partition)
        yield admin


@pytest.fixture
def group(admin: blocking.Admin, tmp_path: Path) -> str:
    assert [one.error for one in admin.alter_offsets(tmp_path.name, OLD | KEPT)] == [None] * 4
    return tmp_path.name


def numbers(offsets: dict) -> dict[TopicPartition, int]:
    return {partition: committed.offset for partition, committed in offsets.items()}


def test_only_the_named_offsets_are_deleted(admin: blocking.Admin, group: str) -> None:
    first, *others = OLD
    assert numbers(admin.delete_offsets(group, topics=["old"], validate_only=True)) == OLD
    assert admin.delete_offsets(group, topics=[], partitions=[]) == {}
    assert numbers(admin.group_offsets(group)) == OLD | KEPT
    assert numbers(admin.delete_offsets(group, partitions=[first])) == {first: 1}
    assert list(admin.delete_offsets(group, topics=["old"])) == others
    assert admin.delete_offsets(group, topics=["old"]) == {}
    assert numbers(admin.group_offsets(group)) == KEPT


@simulated()
async def test_every_node_takes_the_call(cluster: SimulatedCluster) -> None:
    async with Admin(cluster.bootstrap) as admin:
        await admin.create_topic("old", 3)
        assert [one.error for one in await admin.alter_offsets("group", dict.fromkeys(OLD, 0))] == [None] * 3
        for address, partition in zip(cluster.bootstrap.split(","), OLD, strict=True):
            async with Admin(address) as direct:
                assert list(await direct.delete_offsets("group", partitions=[partition])) == [partition]
            assert partition not in await admin.group_offsets("group")


def test_a_mistake_deletes_nothing(admin: blocking.Admin, group: str) -> None:
    with pytest.raises(InvalidRequestError, match="topics or partitions"):
        admin.delete_offsets(group)
    with pytest.raises(InvalidRequestError, match="list"):
        admin.delete_offsets(group, topics="old")
    with pytest.raises(UnknownTopicError):
        admin.delete_offsets(group, topics=["old", "missing"])
    with pytest.raises(UnknownPartitionError):
        admin.delete_offsets(group, topics=["old"], partitions=[TopicPartition("kept", 1)])
    with pytest.raises(UnknownGroupError):
        admin.delete_offsets("missing", topics=["old"])
    assert numbers(admin.group_offsets(group)) == OLD | KEPT


@pytest.mark.parametrize("subscription", [{"topics": ["kept"]}, {"pattern": "ke.*"}], ids=["name", "pattern"])
async def test_members_protect_only_their_topics(group: str, node: DevCluster, subscription: dict) -> None:
    at = node.bootstrap
    async with Admin(at) as admin, Consumer(at, group=group, **subscription) as member:

        async def members() -> int:
            await member.poll(timeout=0.01)
            return len((await admin.describe_group(group, lag=False)).members)

        await until(members)
        for is_dry in (True, False):
            with pytest.raises(GroupNotEmptyError, match="subscribe to topic 'kept'"):
                await admin.delete_offsets(group, topics=["old", "kept"], validate_only=is_dry)
        assert numbers(await admin.delete_offsets(group, topics=["old"])) == OLD
        assert numbers(await admin.group_offsets(group)) == KEPT


def test_the_command_in_its_own_words_and_in_kafkas(admin, group: str, node: DevCluster, capsys) -> None:
    def penstock(line: str) -> tuple[int, str]:
        return run_command(capsys, "group", "--bootstrap-server", node.bootstrap, *line.split(), code=None)[:2]

    def own(line: str) -> tuple[int, str]:
        command = "group", "delete-offsets", group, "-b", node.bootstrap
        return run_command(capsys, *command, *line.split(), code=None)[:2]

    code, out = own("--topic old:2 --dry-run --format json")
    listed = [{"topic": "old", "partition": 2, "former_offset": 3}]
    assert (code, json.loads(out)) == (0, {"group_id": group, "partitions": listed, "dry_run": True})
    assert [own(line)[0] for line in ("--topic old", "--yes", "--topic missing --yes")] == [2, 2, 1]
    assert numbers(admin.group_offsets(group)) == OLD | KEPT
    code, out = penstock(f"--delete-offsets --group {group} --topic old:0,1 --yes --format tsv")
    assert (code, out.splitlines()[-2:]) == (0, ["old\t0\t1", "old\t1\t2"])
    assert own("--topic old --yes")[1].startswith(f"group {group}: deleted the offsets of 1 partition\n")
    assert own("--topic old") == (0, f"group {group} has no offsets there\n")
    assert numbers(admin.group_offsets(group)) == KEPT
