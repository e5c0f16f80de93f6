"""What a change of settings does to the tier of a mirrored topic must be the same as on nodes of 0.18."""

from dataclasses import replace

import pytest

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.raft.metadata.image import TopicConfig
from penstock.raft.metadata.records import config_record
from tests.raft.metadata.metadata_world import World

COPY = TopicConfig(2, remote_storage=True, mirror=str(MirrorSetting(MirrorOrigin("east", "t", b""), "token")))


def configure(world: World, config: TopicConfig) -> None:
    topic = world.topic()
    change = pb.AlterTopicConfig(topic_id=topic.topic_id, config=config_record(config), config_epoch=topic.config_epoch)
    assert not world.do(alter_topic_config=change).refusal


@pytest.mark.parametrize(
    ("sequence", "mirror", "is_kept"), [(0, COPY.mirror, False), (1, COPY.mirror, True), (0, "", True), (1, "", True)]
)
def test_a_copy_keeps_a_tier_that_has_records(sequence: int, mirror: str, is_kept: bool) -> None:
    world = World.with_nodes(3)
    world.create("t")
    configure(world, COPY)
    topic = world.topic()
    change = pb.TierChange(tier={"topic_id": topic.topic_id, "sequence": sequence}, config_epoch=topic.config_epoch)
    assert not world.do(set_tiers=pb.SetTiers(changes=[change])).changes[0].refusal
    configure(world, replace(COPY, mirror=mirror, local_retention_bytes=1))
    assert (topic.topic_id in world.image.tiers) == is_kept
