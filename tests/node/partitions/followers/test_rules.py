"""Rules 84 to 92: what a follower serves, and where Kafka's consumers are sent."""

import asyncio
from unittest import mock

from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.listener_view import ListenerView
from penstock.node.kafka.records import fetch, fetch_redirects
from penstock.node.kafka.records.fetch_redirects import RecentRedirects
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.protocol.batch import ProducerStamp
from penstock.protocol.reasons import Reason
from penstock.storage import DamagedBlockError, OffsetBelowStartError
from tests.node.partitions.followers.pair import Pair, pair_with
from tests.node.partitions.replica import KEY, UNCOMMITTED, request

REFUSED = Reason.NOT_LEADER
TRANSACTION = TransactionKey(7, 0)


def begin_transaction(pair: Pair) -> None:
    pair.leader.send(request(ProducerStamp(*TRANSACTION, 0)))
    pair.settle()


async def is_done(task: asyncio.Future) -> bool:
    """Whether a task ends without any time passing."""
    for _ in range(20):
        await asyncio.sleep(0)
    return not task.cancel()


async def test_rule_84_a_follower_serves_only_by_its_present_session() -> None:
    pair = await pair_with(2)
    assert await pair.follower.offsets() == [0, 1]
    pair.link._break()
    assert await pair.follower.offsets() is REFUSED
    await pair.connect()
    assert await pair.follower.offsets() is REFUSED  # the logs are not compared yet
    pair.settle()
    assert await pair.follower.offsets() == [0, 1]


async def test_rule_84_what_a_follower_has_is_not_served_before_it_is_committed() -> None:
    pair = await pair_with(1)
    pair.leader.send(request())
    pair.down()
    pair.follower.flush()
    assert pair.follower.log.state.log_end_offset == 2
    assert await pair.follower.offsets(0, UNCOMMITTED) == [0]


async def test_rule_85_a_follower_that_lacks_a_committed_marker_serves_nothing() -> None:
    pair = await pair_with(1)
    begin_transaction(pair)
    pair.leader.end(TRANSACTION, committed=False)
    pair.leader.flush()
    pair.tell({1}, only=pair.leader)
    pair.down()
    assert await pair.follower.offsets() is REFUSED
    pair.follower.flush()
    assert await pair.follower.offsets() == [0]


async def test_rule_86_an_open_transaction_holds_readers_of_a_follower_back() -> None:
    pair = await pair_with(1)
    begin_transaction(pair)
    pair.write()
    assert await pair.follower.offsets() == [0]
    assert await pair.follower.offsets(0, UNCOMMITTED) == [0, 1, 2]
    data = await pair.follower.kafka(isolation_level=1)
    assert (data.last_stable_offset, data.high_watermark) == (1, 3)
    pair.leader.end(TRANSACTION)
    pair.settle()
    assert await pair.follower.offsets() == [0, 1, 2]


async def test_rule_86_a_leader_that_does_not_know_its_end_lets_no_follower_serve() -> None:
    pair = await pair_with(1)
    pair.leader.send(request())
    for step in (pair.leader.flush, pair.down, pair.follower.flush):
        step()
    pair.tell({1, 2, 3}, leader_epoch=2)
    await pair.connect()
    pair.settle()
    assert await pair.follower.offsets() is REFUSED
    assert (await pair.leader.kafka(epoch=2)).preferred_read_replica == -1
    pair.tell({1, 2}, leader_epoch=2)
    pair.settle()
    assert await pair.follower.offsets() == [0, 1]


async def test_rule_87_a_read_that_outlasts_its_session_does_not_count() -> None:
    pair = await pair_with(2)
    shell = pair.follower.partition.shell

    def next_session() -> None:
        pair.link._connect(shell)
        pair.settle()

    pair.follower.during_read = next_session
    assert await pair.follower.offsets() is REFUSED
    pair.follower.during_read = lambda: None
    assert await pair.follower.offsets() == [0, 1]


async def test_rule_88_a_follower_judges_no_position() -> None:
    pair = await pair_with(3)
    follower = pair.follower
    assert await follower.offsets(3, leader_epoch=1, last_fetched_epoch=1) == []
    assert await follower.offsets(4) is REFUSED
    for epoch in (0, 2):
        assert await follower.offsets(1, leader_epoch=epoch) is REFUSED
        assert await follower.offsets(1, last_fetched_epoch=epoch) is REFUSED
    pair.leader.partition.move_start(2)
    for step in (pair.down, pair.up, pair.down):
        step()
    assert follower.log.state.log_start_offset == 0  # it has heard of the new start, and not written it yet
    assert await follower.offsets(1) is REFUSED
    assert await follower.offsets(2) == [2]


async def test_rule_88_what_a_follower_cannot_read_is_left_to_the_leader() -> None:
    pair = await pair_with(1)
    damage = DamagedBlockError(KEY, 0, 1, 0, "a flipped bit")
    for error in (damage, OffsetBelowStartError()):
        pair.follower.during_read = mock.Mock(side_effect=error)
        assert await pair.follower.offsets() is REFUSED
    assert pair.follower.damage == [damage]


async def test_rule_89_a_follower_that_stops_serving_says_so_to_those_who_wait() -> None:
    def leave_isr(pair: Pair) -> None:
        pair.tell({1})

    def stop_serving(pair: Pair) -> None:
        pair.follower.is_serving = False
        pair.follower.partition.wake_readers()

    def get_a_damaged_batch(pair: Pair) -> None:
        shell = pair.follower.partition.shell
        shell.on_batches(pair.link, shell.core.follower.session, [(1, 1, 1, 0, None, b"", 0)], cold=False)

    for fault in (leave_isr, stop_serving, get_a_damaged_batch, lambda pair: pair.link._break()):
        pair = await pair_with(1)
        waiting = asyncio.ensure_future(pair.follower.kafka(1, min_bytes=1, max_wait_ms=60_000))
        await asyncio.sleep(0)
        assert not waiting.done()
        fault(pair)
        assert await is_done(waiting)
        assert waiting.result().preferred_read_replica == 1


async def test_a_new_high_watermark_wakes_the_readers_of_a_follower() -> None:
    pair = await pair_with(1)
    pair.leader.send(request())
    for step in (pair.leader.flush, pair.down, pair.follower.flush, pair.up):
        step()
    assert not pair.follower.log.is_cached
    waiting = asyncio.ensure_future(pair.follower.kafka(1, min_bytes=1, max_wait_ms=60_000))
    await asyncio.sleep(0)
    assert pair.follower.log.is_cached
    pair.down()
    assert await is_done(waiting)
    assert waiting.result().records


async def test_rule_90_the_leader_names_only_a_follower_that_can_serve() -> None:
    def leader_of(pair: Pair) -> object:
        return pair.leader.partition.shell.core.leader

    for fault in (
        lambda pair: pair.tell({1}),
        lambda pair: pair.change_node(fenced=True),
        lambda pair: pair.change_node(draining=True),
        lambda pair: pair.change_node(rack="c"),
        lambda pair: pair.stream.close_slot(1),
        lambda pair: setattr(leader_of(pair), "unfit", frozenset({2})),
        lambda pair: setattr(pair.leader.connection, "listener", ListenerView("that the follower lacks")),
        lambda pair: setattr(pair.leader.config, "kafka_read_from_followers", False),
    ):
        pair = await pair_with(1)
        fault(pair)
        data = await pair.leader.kafka()
        assert (data.preferred_read_replica, bool(data.records)) == (-1, True)


async def test_rule_90_the_leader_checks_the_position_first() -> None:
    pair = await pair_with(1)
    pair.leader.send(request())
    assert (await pair.leader.kafka(2)).preferred_read_replica == -1  # the follower does not have it
    assert (await pair.leader.kafka(0, epoch=0)).error_code == ErrorCode.FENCED_LEADER_EPOCH


async def test_rule_90_a_redirect_comes_at_once_and_without_records() -> None:
    pair = await pair_with(1)
    asking = asyncio.ensure_future(pair.leader.kafka(min_bytes=1, max_wait_ms=60_000))
    assert await is_done(asking)
    assert (asking.result().preferred_read_replica, asking.result().records) == (2, ())


async def test_rule_90_an_incremental_fetch_has_the_redirect() -> None:
    pair = await pair_with(1)
    pair.change_node(draining=True)
    assert (await pair.leader.kafka(1, session_epoch=0)).preferred_read_replica == -1
    pair.change_node(draining=False)
    data = await pair.leader.kafka(1, session_id=2, session_epoch=1)
    assert data is not None
    assert data.preferred_read_replica == 2


async def test_rule_91_a_consumer_that_got_nothing_from_the_follower_stays_for_a_while() -> None:
    pair = await pair_with(4)

    async def is_redirected(now_s: float, offset: int) -> bool:
        with mock.patch.object(fetch, "loop_s", return_value=now_s):
            return (await pair.leader.kafka(offset)).preferred_read_replica == 2

    assert [await is_redirected(0, 0), await is_redirected(300, 1)] == [True, True]  # it has advanced there
    assert [await is_redirected(now_s, offset) for now_s, offset in [(600, 1), (601, 2), (3599, 3)]] == [False] * 3
    assert await is_redirected(3600, 4)
    assert [await is_redirected(now_s, 4) for now_s in (3900, 3959, 3960)] == [False, False, True]  # it was idle


async def test_rule_91_the_pauses_grow_while_a_consumer_comes_back_at_once() -> None:
    redirects = RecentRedirects()
    answers = {now_s: [redirects.allow(1, KEY, 0, now_s) for _ in range(2)] for now_s in range(200)}
    assert [now_s for now_s, allowed in answers.items() if any(allowed)] == [0, 2, 6, 14, 30, 62, 122, 182]


def test_a_node_remembers_a_limited_number_of_redirects() -> None:
    redirects = RecentRedirects()
    with mock.patch.object(fetch_redirects, "MAX_REDIRECTS", 2):
        assert all(redirects.allow(connection, KEY, 0, 0) for connection in range(3))
        assert [redirects.allow(connection, KEY, 0, 0) for connection in (2, 1, 0)] == [False, False, True]


async def test_rule_92_a_follower_names_the_leader_to_a_client_that_knows_its_epoch() -> None:
    pair = await pair_with(1)
    data = await pair.follower.kafka(5)
    assert (data.error_code, data.preferred_read_replica) == (ErrorCode.NONE, 1)
    data = await pair.follower.kafka(5, epoch=0)
    assert (data.error_code, data.current_leader) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, (1, 1))


async def test_rule_92_a_former_leader_that_was_named_sends_the_consumer_on() -> None:
    """kafka-python leaves a preferred replica for no error, if it has learned of the new epoch before it was named."""
    for is_switched_on in (True, False):  # a follower names the leader whatever that node's setting is
        pair = await pair_with(1)
        pair.leader.config.kafka_read_from_followers = is_switched_on
        pair.link._break()  # node 1 has stepped down, and the follower has not heard why
        assert (await pair.follower.kafka()).preferred_read_replica == 1
        pair.tell({1, 2, 3}, leader_epoch=2, only=pair.leader, leader=3)
        data = await pair.leader.kafka(epoch=1)
        assert (data.error_code, data.current_leader) == (ErrorCode.NOT_LEADER_OR_FOLLOWER, (3, 2))
        for _ in range(2):
            data = await pair.leader.kafka(epoch=2)
            assert (data.error_code, data.preferred_read_replica) == (ErrorCode.NONE, 3)


async def test_rule_92_a_client_without_epochs_gets_the_leaders_name_and_the_error_in_turns() -> None:
    """KafkaJS acts only on the name. aiokafka needs the error if the leader is a node that it does not know yet."""
    pair = await pair_with(1)

    async def answer(offset: int, rack: str) -> tuple[int, int]:
        data = await pair.follower.kafka(offset, epoch=-1, rack=rack)
        return data.error_code, data.preferred_read_replica

    served, named, error = (ErrorCode.NONE, -1), (ErrorCode.NONE, 1), (ErrorCode.NOT_LEADER_OR_FOLLOWER, -1)
    assert [await answer(offset, "b") for offset in (5, 5, 5, 0, 5, 5)] == [named, error, named, served, named, error]
    assert [await answer(0, "c") for _ in range(2)] == [named, error]  # it was sent here while this node led
    assert await answer(0, "") == error
    pair.follower.config.kafka_read_from_followers = False
    assert await answer(5, "b") == error


async def test_only_consumers_of_its_rack_are_served_by_a_follower_and_all_are_counted() -> None:
    pair = await pair_with(1)
    assert (await pair.follower.kafka(rack="")).error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    data = await pair.follower.kafka(rack="a")
    assert (data.preferred_read_replica, data.records) == (1, ())
    size = sum(map(len, (await pair.follower.kafka()).records))
    assert pair.follower.locator.counters.sent_bytes == {"same": size, "other": 0, "unknown": 0}
    for rack in ("a", "c", "c", "", "", ""):
        await pair.leader.kafka(rack=rack)
    assert pair.leader.locator.counters.sent_bytes == {"same": size, "other": 2 * size, "unknown": 3 * size}
