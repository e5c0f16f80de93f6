"""What a partition answers when its log or its leadership changes under a request."""

import pytest

from penstock.node.partitions import PartitionReadRequest
from penstock.node.partitions.repair.gaps import empty_batches
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.topic_config import ATTACHING
from penstock.storage import EpochStart
from tests.backup.tiered_partitions.world import World
from tests.node.partitions.replica import COMMITTED, TIMEOUT_MS, Replica, reason, request


async def read_overtaken_by(world, change):
    """Read the first record from the disk of a leader. `change` happens before the thread gets its turn."""
    read = world.replica.read_decided

    async def late(*where):
        world.replica.read_decided = read
        await change()
        return await read(*where)

    world.partition.shell.tail.reset(world.partition.log_end_offset)
    world.replica.read_decided = late
    try:
        return [batch.base_offset for batch in await world.partition.read(PartitionReadRequest(0, 1, COMMITTED))]
    except PenstockError as error:
        return error.reason


@pytest.fixture
async def world(tmp_path):
    """Its records are both on the disk and in the tier."""
    world = World(tmp_path)
    world.write("a", "b")
    await world.save()
    return world


async def test_a_read_goes_on_in_the_tier_if_local_retention_overtakes_it(world):
    assert await read_overtaken_by(world, world.free_disk) == [0]


async def test_a_read_that_a_trim_overtakes_is_below_the_start(world):
    assert await read_overtaken_by(world, lambda: world.trim(1)) is Reason.OFFSET_BELOW_START


async def test_rule_88_a_former_leader_resets_no_reader_of_records_that_the_tier_has(world):
    async def change():
        await world.free_disk()
        world.replica.lose()

    assert await read_overtaken_by(world, change) is Reason.NOT_LEADER


async def test_a_trim_whose_leadership_ends_while_the_tier_is_changed_has_an_unknown_outcome(world):
    """The records are gone from the tier by then, so it must not be refused as if nothing had happened."""
    raise_start = world.manager.raise_start

    async def then_replaced(*arguments):
        await raise_start(*arguments)
        world.replica.lose()

    world.manager.raise_start = then_replaced
    with pytest.raises(PenstockError) as refusal:
        await world.partition.trim(1, None, 60)
    assert (refusal.value.reason, world.partition.tier.pointer.start_offset) == (Reason.OUTCOME_UNKNOWN, 1)


async def test_rule_104_no_reader_gets_past_the_empty_batches_of_a_tier_that_is_being_attached(tmp_path):
    world = World(tmp_path)
    world.configure(restoring=ATTACHING)
    ((empty, _, _),) = empty_batches([EpochStart(1, 0)], 0, 5)
    world.partition.restore_batches([empty], TIMEOUT_MS, lambda _: None)
    world.replica.replicate()
    assert (world.partition.high_watermark, await world.replica.read()) == (5, [])


async def test_a_trim_above_the_high_watermark_deletes_nothing():
    replica = Replica()
    replica.send(request())
    replica.replicate()
    replica.send(request())
    with pytest.raises(PenstockError) as refusal:
        await replica.partition.trim(2, None, 0)
    assert (refusal.value.reason, replica.partition.announced_start) == (Reason.OFFSET_ABOVE_END, 0)


def test_rule_3_a_replaced_leader_appends_nothing_for_a_client_that_knows_a_later_epoch():
    replica = Replica()
    assert reason(replica.send(request(leader_epoch=2))) is Reason.NOT_LEADER
    assert replica.partition.log_end_offset == 0


def test_rule_25_a_request_of_an_epoch_that_its_producer_has_left_is_refused():
    partition = Replica().partition
    partition.fence_producer(7, 2)
    with pytest.raises(PenstockError) as refusal:
        partition.fence_producer(7, 1)
    assert refusal.value.reason is Reason.PRODUCER_FENCED
