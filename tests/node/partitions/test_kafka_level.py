"""The first Kafka batch of a cluster raises its feature level, or is refused while a node does not know them."""

import pytest

from penstock.node.partitions.batch_formats import allow_kafka_batches, takes_kafka_batches
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import KAFKA_LEVEL
from tests.raft.metadata.metadata_world import World


class Controller:
    def __init__(self) -> None:
        self.asked: list[int] = []

    async def require_level(self, feature_level: int, timeout_s: float) -> int:
        self.asked.append(feature_level)
        return 1


async def test_the_level_is_asked_for_when_every_node_knows_it() -> None:
    controller, world = Controller(), World.with_nodes(3, level=KAFKA_LEVEL - 1)
    assert not takes_kafka_batches(world.image)
    with pytest.raises(PenstockError, match=r"nodes \[1, 2, 3\] do not support: upgrade them first") as caught:
        await allow_kafka_batches(world.image, controller, 1.0)
    assert (caught.value.reason, controller.asked) == (Reason.UNSUPPORTED, [])
    world.supported_level = KAFKA_LEVEL
    for node_id in (1, 2, 3):
        world.register(node_id)
    await allow_kafka_batches(world.image, controller, 1.0)
    assert controller.asked == [KAFKA_LEVEL]
    new = World.with_nodes(3)
    assert takes_kafka_batches(new.image)
    await allow_kafka_batches(new.image, controller, 1.0)
    assert controller.asked == [KAFKA_LEVEL]
