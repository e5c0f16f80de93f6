"""CopyBatches at one leader, whose follower the test plays: what may happen between its steps."""

import asyncio
from dataclasses import replace

import pytest

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.partitions.replication.events import FollowerPosition, LeaderAndIsr
from penstock.node.requests import copied_batches
from penstock.node.requests.copied_batches import RUN_BATCHES, CopiedBatchWriter
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import mirror_service_pb2 as pb
from tests.backup.node.test_restoring import EMPTY, stored
from tests.mirror.cluster.mirror_calls import reason, setting
from tests.node.partitions.replica import KEY, UNCOMMITTED, FollowerSlot, Replica
from tests.node.requests.locators import lone_locator


class Leader(Replica):
    def __init__(self) -> None:
        super().__init__(leader_epoch=4)
        info = PartitionInfo(0, (1, 2), (1, 2), (), 1, 4, 1, 1)
        self._topic = TopicInfo(KEY.topic_id, "t", TopicConfig(), (info,))
        self._view = MetadataCache()
        self.is_serving = True
        self.no_room = ""
        locator = lone_locator(1, self._view, self, lambda: self.is_serving)
        self._writer = CopiedBatchWriter(locator, lambda *_: self.no_room)

    def find(self, _key):
        return self.partition

    async def give_to(self, token: str) -> None:
        topic = replace(self._topic, config=TopicConfig(mirror=setting(token)))
        self._view.publish(MetadataImage(topics={KEY.topic_id: topic}))
        await asyncio.sleep(0)

    async def copy(self, *batches: twin.StoredBatch, start: int = 0) -> pb.CopiedBatchesResult:
        asked = twin.CopiedBatches(topic_id=KEY.topic_id, token="t", batches=batches, log_start_offset=start)
        return (await self._writer.copy([asked], 60))[0]

    async def begin(self, *batches: twin.StoredBatch, start: int = 0) -> asyncio.Task[pb.CopiedBatchesResult]:
        task = asyncio.create_task(self.copy(*batches, start=start))
        for _ in range(10):
            await asyncio.sleep(0)
        return task


@pytest.fixture
async def leader() -> Leader:
    found = Leader()
    await found.give_to("t")
    return found


async def test_batches_get_this_leaders_epoch_and_are_counted(leader: Leader) -> None:
    copying = await leader.begin(stored(0, 999, EMPTY), stored(1000, 1004, leader_epoch=9))
    assert len(leader.queue) == 1
    leader.replicate()
    assert (await copying).end_offset == 1005
    read = await leader.read(UNCOMMITTED)
    assert [(one.last_offset, one.leader_epoch, one.append_time_ms) for one in read] == [(999, 4, 7), (1004, 4, 7)]
    traffic = leader.partition.traffic
    assert (traffic.received_batches, traffic.received_records) == (2, 1)
    assert traffic.received_bytes == sum(len(one.payload) for one in read)


async def test_a_start_that_is_not_confirmed_in_time_is_not_denied(leader: Leader, monkeypatch) -> None:
    copying = await leader.begin(stored(0))
    leader.replicate()
    await copying
    monkeypatch.setattr(copied_batches, "END_WAIT_S", 0.01)
    assert reason(await leader.copy(start=1)) is Reason.OUTCOME_UNKNOWN


async def test_a_node_that_stops_serving_after_the_append_does_not_deny_it(leader: Leader) -> None:
    copying = await leader.begin(stored(0))
    leader.is_serving = False
    leader.replicate()
    assert reason(await copying) is Reason.OUTCOME_UNKNOWN


async def test_rule_63_a_long_request_lets_the_loop_turn_and_stops_with_its_token(leader: Leader) -> None:
    count = 40 * RUN_BATCHES
    copying = asyncio.create_task(leader.copy(*map(stored, range(count))))
    while not leader.partition.log_end_offset:  # noqa: ASYNC110  counts turns
        await asyncio.sleep(0)
    await leader.give_to("other")
    end = leader.partition.log_end_offset
    assert reason(await copying) is Reason.MIRROR_FENCED
    assert leader.partition.log_end_offset == end < count


async def test_rule_63_the_start_does_not_move_if_the_token_changes_before_the_commit(leader: Leader) -> None:
    copying = await leader.begin(stored(0), start=1)
    await leader.give_to("other")
    leader.replicate()
    assert reason(await copying) is Reason.MIRROR_FENCED
    *_, announced_start, _ = leader.partition.shell.leading().leader.report(2, FollowerSlot.session)
    assert announced_start == 0


async def test_rule_64_the_end_waits_for_what_is_not_committed(leader: Leader) -> None:
    copying, asking = await leader.begin(stored(0)), await leader.begin()
    leader.flush()
    assert not asking.done()
    leader.fetch()
    assert (await asking).end_offset == (await copying).end_offset == 1


async def test_rule_64_a_new_leader_waits_for_each_in_sync_replica(leader: Leader, monkeypatch) -> None:
    shell = leader.partition.shell
    shell.on_view(LeaderAndIsr(1, 5, 2, (1, 2), frozenset({1, 2}), 1, 1), 1)
    leader.flush()
    assert leader.partition.is_all_committed
    with monkeypatch.context() as impatient:
        impatient.setattr(copied_batches, "END_WAIT_S", 0.2)
        assert reason(await leader.copy()) is Reason.LEADER_NOT_AVAILABLE
    asking = await leader.begin()
    shell.on_open(FollowerSlot(), FollowerPosition(5, 0, -1, 0))
    leader.tick()
    assert await asking == pb.CopiedBatchesResult()


async def test_rule_64_a_leader_that_is_replaced_meanwhile_tells_no_end(leader: Leader) -> None:
    copying, asking = await leader.begin(stored(0)), await leader.begin()
    leader.lose()
    assert reason(await copying) is Reason.OUTCOME_UNKNOWN
    assert reason(await asking) is Reason.LEADER_NOT_AVAILABLE


async def test_a_copy_that_waits_for_a_backup_takes_no_batch_and_still_follows_the_start(leader: Leader) -> None:
    copying = await leader.begin(stored(0), stored(1))
    leader.replicate()
    await copying
    leader.no_room = "it waits"
    refused = await leader.copy(stored(2))
    assert (reason(refused), refused.error.message, leader.partition.log_end_offset) == (
        Reason.STORE_FULL,
        "it waits",
        2,
    )
    asked = await leader.copy()
    assert (asked.end_offset, asked.no_room) == (2, "it waits")
    trimming = await leader.begin(start=1)
    assert leader.partition.announced_start == 1
    trimming.cancel()
    await asyncio.wait([trimming])
