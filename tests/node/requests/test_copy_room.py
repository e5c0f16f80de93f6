"""When a mirror's tiered copy waits for a backup."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from penstock.node.partitions.cleanup.cleaner import local_retention_of
from penstock.node.partitions.sizes import unsaved_bytes
from penstock.node.requests.copy_room import CopyRoomGuard
from penstock.protocol.address import Address
from penstock.protocol.health_advice import ATTACHING, SKIPPING
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.raft.metadata.image import MetadataImage, NodeInfo, PartitionInfo, TopicConfig, TopicInfo
from penstock.storage.disk_space import DiskSpaceState, DiskSpaceStats
from penstock.v1.common_pb2 import STORE_STATE_NEARLY_FULL, STORE_STATE_OK
from tests.backup.tiered_partitions.world import World
from tests.node.partitions.replica import KEY

ORIGIN = MirrorOrigin("east", "t", b"")
TIERED = TopicConfig(remote_storage=True, local_retention_bytes=1)
COPY = replace(TIERED, mirror=str(MirrorSetting(ORIGIN, "token")))
USUAL = {
    "config": COPY,
    "location": "here",
    "own": DiskSpaceState.NEARLY_FULL,
    "follower": STORE_STATE_OK,
    "partitions": 1,
    "room": 0.9,
}


def why_wait(world, unsaved, **differences):
    """`room` is a multiple of `unsaved`, and the capacity is twenty times that."""
    case, address = SimpleNamespace(**USUAL | differences), Address("host", 1)
    infos = tuple(PartitionInfo(index, (1, 2), (1, 2), (), 1, 1, 0, 1) for index in range(case.partitions))
    topic = TopicInfo(KEY.topic_id, "t", case.config, infos)
    follower = NodeInfo(2, 1, b"", b"", address, address, store_state=case.follower)
    image = MetadataImage(topics={KEY.topic_id: topic}, nodes={2: follower})
    stats = DiskSpaceStats(round((20 - case.room) * unsaved), 20 * unsaved, 0, 0)
    guard = CopyRoomGuard(1, case.location, SimpleNamespace(state=case.own, stats=stats), lambda: image)
    return guard.why_wait(world.partition, topic)


@pytest.fixture
async def world(tmp_path):
    world = World(tmp_path)
    world.write("a", "b")
    return world


@pytest.mark.parametrize(
    ("differences", "node_id"),
    [
        ({}, 1),
        ({"room": 1}, None),
        ({"room": 1, "partitions": 2}, 1),
        ({"own": DiskSpaceState.OK}, None),
        ({"own": DiskSpaceState.OK, "follower": STORE_STATE_NEARLY_FULL, "room": 19, "partitions": 3}, 2),
        ({"location": ""}, None),
        ({"config": replace(COPY, remote_storage=False)}, None),
        ({"config": replace(COPY, local_retention_bytes=0)}, None),
        ({"config": replace(COPY, mirror=str(MirrorSetting(ORIGIN, "token", is_closing=True)))}, None),
    ],
)
async def test_a_copy_waits_only_beyond_its_share_of_a_nearly_full_store(world, differences, node_id):
    why = why_wait(world, unsaved_bytes(world.partition), **differences)
    assert why.partition(" is nearly full")[0] == ("" if node_id is None else f"the store of broker {node_id}")


async def test_a_backup_ends_the_wait_even_if_the_store_stays_nearly_full(world):
    unsaved = unsaved_bytes(world.partition)
    assert why_wait(world, unsaved, room=0)
    await world.save()
    assert not why_wait(world, unsaved, room=0)


@pytest.mark.parametrize(
    ("config", "leaves"),
    [
        (COPY, True),
        (replace(TIERED, restoring="backup"), True),
        (replace(TIERED, restoring="backup" + SKIPPING), True),
        (replace(TIERED, restoring="backup" + ATTACHING), False),
        (replace(TIERED, restoring="backup" + ATTACHING + SKIPPING), False),
    ],
)
def test_records_that_are_copied_into_a_topic_may_leave_the_disks(config, leaves):
    assert local_retention_of(config).is_unlimited != leaves
