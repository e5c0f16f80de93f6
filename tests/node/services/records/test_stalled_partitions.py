"""One team's stalled partitions keep no other writes out, and records without keys avoid them. In virtual time."""

import asyncio
from collections import Counter
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

import grpc
import pytest

from penstock.internal.v1 import forward_pb2
from penstock.node.guard.access.authorizer import PERMISSIONS, CallerPermissions
from penstock.node.guard.access.identity import CallerIdentity
from penstock.node.guard.quotas.meter import UNLIMITED
from penstock.node.network import stall_budget
from penstock.node.partitions import AppendResult
from penstock.node.process.clock import loop_s
from penstock.node.services.records import publish_calls
from penstock.node.services.records.producer_service import (
    ProduceRequestBatch,
    ProduceStreamHandler,
    ProduceStreamRequest,
)
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_calls import CALL_BYTES
from penstock.node.services.records.publish_forwarded import ForwardedBatchHandler
from penstock.node.settings.config import NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER, MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.isr import writable_from
from penstock.v1 import producer_service_pb2 as pb
from penstock.v1.common_pb2 import ACKS_ALL
from tests.node.cluster.forwarders import forwarder_over
from tests.node.requests.locators import lone_locator
from tests.node.services.records.test_publish_fates import in_virtual_time

LIMIT, SIZE = 1 << 20, 70_000
HEALTHY, HANGING, FROZEN, LEADERLESS, TOO_FEW = (1, (1, 2)), (1, (1, 3)), (3, (2, 3)), (NO_LEADER, ()), (1, (1,))
"""Leaders and in-sync replicas. This is node 1, and node 3 answers nothing."""
TROUBLES = pytest.mark.parametrize("trouble", [HANGING, FROZEN, LEADERLESS], ids=["follower", "leader", "no leader"])


def id_of(name):
    return name.encode().ljust(16)


class Log:
    is_leader = True

    def __init__(self, node, key):
        self.high_watermark, self.waiting, self._node, self._key = 0, [], node, key

    def append_batch(self, _, done):
        self.waiting.append(done)
        if 3 not in self._node.image.partition(*self._key).isr:
            asyncio.get_running_loop().call_later(self._node.latency_s.get(self._key[1], 0.002), self.commit)

    def commit(self):
        self.high_watermark += 1
        self.waiting.pop(0)(AppendResult(self.high_watermark - 1, 1, 0, 0, 0, duplicate=False))


class Node:
    def __init__(self, **topics):
        self.image, self.logs, self.latency_s, self.limits = (
            MetadataImage(),
            {},
            {},
            NodeLimits(produce_node_bytes=LIMIT),
        )
        self.locator = lone_locator(1, self, SimpleNamespace(find=self.log), lambda: True)
        self.forwarder = forwarder_over(self._channel_to)
        self.publisher = PublishHandler(1, self.locator, self.forwarder, self.limits)
        self.forwarded = ForwardedBatchHandler(self.locator, self.publisher, self.limits)
        self.limit, self.epoch = self.publisher.unanswered, 0
        self.change(**topics)

    def change(self, **named):
        """Give topics these partitions, or delete them."""
        old, topics, self.epoch = self.image, dict(self.image.topics), self.epoch + 1
        for name, states in named.items():
            infos = [
                PartitionInfo(index, (1, 2, 3), isr, (), leader, self.epoch, 0, 1)
                for index, (leader, isr) in enumerate(states)
            ]
            topics[id_of(name)] = TopicInfo(id_of(name), name, TopicConfig(min_insync_replicas=2), tuple(infos))
        topics = {topic_id: topic for topic_id, topic in topics.items() if topic.partitions}
        self.image = replace(old, topics=topics, topic_ids={one.name: one.topic_id for one in topics.values()})
        self.publisher.on_image(old, self.image)
        self.forwarder.on_image(old, self.image)

    def log(self, key):
        if self.image.partition(*key).leader == 1:
            return self.logs.setdefault(tuple(key), Log(self, key))
        return None

    def _channel_to(self, _):
        async def forward(*_, **__):
            await asyncio.Event().wait()

        return mock.Mock(get_state=lambda: grpc.ChannelConnectivity.READY, unary_unary=lambda *_, **__: forward)

    def publish(self, topic, size=SIZE, user="", served=None, count=1, **fields):
        """Begin a call. Its task gives the partition, or the reason of the error."""

        async def outcome():
            PERMISSIONS.set(CallerPermissions(None, CallerIdentity(user, "", "token" if user else "")))
            request = pb.PublishRequest(topic=topic, records=[{"value": bytes(size)}] * count, **fields)
            try:
                return (await self.publisher.publish(request, None, served)).records[0].partition
            except PenstockError as error:
                return error.reason

        return asyncio.create_task(outcome())

    async def paced(self, count, pause_s, begin):
        calls = []
        for number in range(count):
            calls.append(begin(number))
            await asyncio.sleep(pause_s)
        return calls

    async def seconds_for(self, calls):
        began_s = loop_s()
        assert set(await asyncio.gather(*calls)) == {0}
        return loop_s() - began_s

    async def end(self, calls):
        for call in calls:
            call.cancel()
        await asyncio.wait(calls)
        for limit in (self.limit, self.forwarded.unanswered):
            assert (limit.used, limit.stalled.budget.used, limit.stalled.budget.charges) == (0, 0, {})
            assert (limit.stalled.budget.memory_used, limit.stalled._queue) == (0, {})
        await asyncio.sleep(1)
        assert not self.limit.stalled.is_watching


@TROUBLES
def test_many_stalled_topics_of_a_team_leave_the_whole_limit_to_others(trouble):
    async def run():
        node = Node(shop=[HEALTHY], **{f"ads{number}": [trouble] * 5 for number in range(20)})
        calls = await node.paced(100, 0.1, lambda n: node.publish(f"ads{n % 20}", user="ads", partition=n // 20))
        assert node.limit.used == 0
        assert LIMIT <= node.limit.stalled.budget.used <= LIMIT + SIZE + 100
        assert {call.result() for call in calls if call.done()} == {Reason.OVERLOADED}
        assert await node.seconds_for([node.publish("shop", user="ads") for _ in range(LIMIT // SIZE)]) < 0.01
        await node.end(calls)

    in_virtual_time(run())


def test_tenants_without_number_get_twice_the_limit():
    async def run():
        node = Node(ads=[LEADERLESS])
        calls = await node.paced(100, 0.1, lambda number: node.publish("ads", user=f"user{number}"))
        assert node.limit.used == 0
        assert 2 * LIMIT <= node.limit.stalled.budget.used <= 2 * LIMIT + SIZE + 100
        await node.end(calls)

    in_virtual_time(run())


def test_calls_beyond_the_budget_wait_for_an_election():
    async def run():
        node = Node(shop=[LEADERLESS])
        calls = await node.paced(27, 0.15, lambda _: node.publish("shop"))
        assert node.limit.stalled.budget.used >= LIMIT
        node.change(shop=[HEALTHY])
        assert await node.seconds_for(calls) < 0.5
        await node.end(calls)

    in_virtual_time(run())


def test_a_team_outlasts_its_election_although_another_has_filled_the_budget():
    async def run():
        node = Node(**{"ads.a": [LEADERLESS], "shop.a": [LEADERLESS]})
        calls = await node.paced(40, 0.1, lambda _: node.publish("ads.a"))
        ours = await node.paced(10, 1, lambda _: node.publish("shop.a", 100))
        node.change(**{"shop.a": [HEALTHY]})
        assert await node.seconds_for(ours) < 0.01
        await node.end(calls)

    in_virtual_time(run())


@pytest.mark.parametrize(("calls", "count"), [(20, 1_000), (300, 1)], ids=["small records", "small calls"])
def test_calls_whose_bytes_fit_the_limit_outlast_a_long_stall(calls, count):
    async def run():
        node = Node(shop=[LEADERLESS])
        begun = await node.paced(1, 5, lambda _: node.publish("shop"))
        begun += await node.paced(calls, 0.001, lambda _: node.publish("shop", 8, count=count))
        await asyncio.sleep(10)
        node.change(shop=[HEALTHY])
        await node.seconds_for(begun)
        await node.end(begun)

    in_virtual_time(run())


def test_a_burst_of_several_times_the_limit_outlasts_a_short_stall():
    async def run():
        node = Node(shop=[LEADERLESS])
        calls = await node.paced(1, 1, lambda _: node.publish("shop"))
        calls += await node.paced(100, 0.03, lambda _: node.publish("shop", 60_000))
        node.change(shop=[HEALTHY])
        await node.seconds_for(calls)
        await node.end(calls)

    in_virtual_time(run())


def test_calls_that_fit_the_limit_are_not_refused_because_the_budget_grows_slowly(monkeypatch):
    monkeypatch.setattr(stall_budget, "RAMP_BYTES", 1_000)

    async def run():
        node = Node(shop=[LEADERLESS])
        calls = await node.paced(1, 1, lambda _: node.publish("shop"))
        calls += await node.paced(15, 0.01, lambda _: node.publish("shop", 60_000))
        await asyncio.sleep(10)
        node.change(shop=[HEALTHY])
        await node.seconds_for(calls)
        await node.end(calls)

    in_virtual_time(run())


def test_a_team_has_its_share_of_the_queue_although_another_keeps_it_full(monkeypatch):
    monkeypatch.setattr(publish_calls, "LEAST_REQUEST_BYTES", LIMIT)

    async def run():
        node = Node(**{"ads.a": [LEADERLESS], "shop.a": [LEADERLESS]})
        calls = await node.paced(100, 0.02, lambda _: node.publish("ads.a"))
        assert calls[-1].result() is Reason.OVERLOADED
        ours = await node.paced(7, 0.1, lambda _: node.publish("shop.a"))
        node.change(**{"shop.a": [HEALTHY]})
        await node.seconds_for(ours)
        await node.end(calls)

    in_virtual_time(run())


@pytest.mark.parametrize(("tenants", "times"), [(1, 4), (100, 6)])
def test_the_memory_of_waiting_calls_is_limited_and_comes_back(monkeypatch, tenants, times):
    monkeypatch.setattr(publish_calls, "LEAST_REQUEST_BYTES", LIMIT)

    async def run():
        node = Node(ads=[LEADERLESS])
        for _ in range(2):
            first = await node.paced(1, 1, lambda _: node.publish("ads"))
            calls = await node.paced(100, 0.01, lambda number: node.publish("ads", user=f"user{number % tenants}"))
            waiting = first + [call for call in calls if not call.done()]
            assert len(waiting) == 1 + times * LIMIT // (SIZE + CALL_BYTES)
            node.change(ads=[HEALTHY])
            await node.seconds_for(waiting)
            await node.end(calls)
            node.change(ads=[LEADERLESS])

    in_virtual_time(run())


def test_a_busy_node_has_no_stalled_partitions():
    """Each partition waits for seconds, but their replicas answer all the time."""

    async def run():
        node = Node(shop=[HANGING] * 10)
        calls = [node.publish("shop", partition=index) for index in range(10)]
        for index in range(10):
            await asyncio.sleep(0.25)
            assert not node.limit.stalled.is_active
            node.logs[id_of("shop"), index].commit()
        await node.end(calls)

    in_virtual_time(run())


def test_calls_that_fail_anyway_leave_streams_to_the_other_calls_of_their_connection():
    async def run():
        node, crowded = Node(ads=[LEADERLESS]), mock.Mock(is_crowded=True)
        calls = await node.paced(40, 1, lambda _: node.publish("ads", 1, served=crowded))
        assert [call.done() for call in calls[15:30]] == [False] * 15
        assert [call.result() for call in calls[-3:]] == [Reason.OVERLOADED] * 3
        await node.end(calls)

    in_virtual_time(run())


def test_forwarded_batches_for_a_hanging_follower_leave_the_limit_to_others():
    async def run():
        node = Node(shop=[HEALTHY], ads=[HANGING])

        async def forwarded(topic):
            publish, answer = pb.PublishRequest(records=[{"value": bytes(60_000)}]), asyncio.Future()
            data = forward_pb2.ForwardPublishRequest(publish=publish, topic_id=id_of(topic)).SerializeToString()
            stop = node.forwarded.start_forwarded(data, 30, answer.set_result)
            try:
                return await answer
            except asyncio.CancelledError:
                stop()
                await asyncio.sleep(0.001)

        calls = await node.paced(60, 0.1, lambda _: asyncio.create_task(forwarded("ads")))
        assert node.forwarded.unanswered.used == 0
        assert isinstance(await asyncio.wait_for(forwarded("shop"), 0.01), bytes)
        await node.end(calls)

    in_virtual_time(run())


class Stream:
    def __init__(self, node):
        self.requests, self.results, self.responses = asyncio.Queue(), [], 0
        context = SimpleNamespace(read=self.requests.get, write=self._write)
        handler = ProduceStreamHandler(context, node.locator, node.limit, node.limits, UNLIMITED.meter("", ""))
        handler._append = lambda _, item, done: node.log((item.topic_id, 0)).append_batch(None, done)
        self.handler, self.task = handler, asyncio.create_task(handler.run())

    async def _write(self, data):
        self.responses += 1
        self.results += [result.HasField("appended") for result in pb.ProduceResponse.FromString(data).results]

    def send(self, topic):
        batch = ProduceRequestBatch(0, id_of(topic), 0, None, None, bytes(SIZE))
        self.requests.put_nowait(ProduceStreamRequest(ACKS_ALL, None, [batch], names_partitions=False))


def test_streams_for_a_hanging_follower_are_held_back_and_lose_nothing():
    async def run():
        node = Node(shop=[HEALTHY], ads=[HANGING])
        mixed, streams = Stream(node), [Stream(node) for _ in range(10)]
        await node.paced(10, 0.1, lambda number: mixed.send("ads" if number % 2 else "shop"))
        assert mixed.results == [True] * 5
        await node.paced(50, 0.1, lambda number: streams[number % 10].send("ads"))
        assert node.limit.used == 0
        assert LIMIT <= node.limit.stalled.budget.used <= LIMIT + SIZE
        assert await node.seconds_for([node.publish("shop") for _ in range(LIMIT // SIZE)]) < 0.01
        node.change(ads=[HEALTHY])
        while node.logs[id_of("ads"), 0].waiting:
            node.logs[id_of("ads"), 0].commit()
        await asyncio.sleep(1)
        assert [stream.results for stream in streams] == [[True] * 5] * 10
        await node.end([stream.task for stream in (mixed, *streams)])
        assert len(node.limit.stalled.senders) == 1

    in_virtual_time(run())


def test_streams_and_calls_get_the_budget_in_the_order_in_which_they_came():
    async def run():
        node = Node(ads=[HANGING])
        first = await node.paced(15, 0.1, lambda _: node.publish("ads"))
        waiting, streams = node.logs[id_of("ads"), 0].waiting, [Stream(node), Stream(node)]
        await node.paced(1, 0.01, lambda _: streams[0].send("ads"))
        calls = await node.paced(1, 0.01, lambda _: node.publish("ads"))
        await node.paced(1, 1.5, lambda _: streams[1].send("ads"))
        assert [stream.results for stream in streams] == [[], []]
        assert [stream.responses for stream in streams] == [1, 1], "the clients hear that the node is alive"
        for call, sizes in zip(first, ([1, 0], [1, 0], [1, 1]), strict=False):
            count = len(waiting)
            call.cancel()
            await asyncio.sleep(0.3)
            assert len(waiting) == count + 1
            assert [len(stream.handler._in_flight) for stream in streams] == sizes
        while waiting:
            node.logs[id_of("ads"), 0].commit()
        await node.end([*first, *calls, *(stream.task for stream in streams)])

    in_virtual_time(run())


def test_a_stream_that_ends_while_it_waits_for_the_budget_leaves_nothing_behind():
    async def run():
        node = Node(ads=[HANGING])
        calls, stream = await node.paced(15, 0.1, lambda _: node.publish("ads")), Stream(node)
        await node.paced(1, 1, lambda _: stream.send("ads"))
        assert stream.handler in node.limit.stalled._queue
        await node.end([*calls, stream.task])

    in_virtual_time(run())


def test_a_queued_call_whose_partition_recovers_in_a_full_node_is_refused_and_leaves_nothing_behind():
    async def run():
        node = Node(shop=[LEADERLESS])
        calls = await node.paced(16, 0.1, lambda _: node.publish("shop"))
        node.limit.add(LIMIT + 1)
        node.change(shop=[HEALTHY])
        assert await asyncio.gather(*calls) == [0] * 15 + [Reason.OVERLOADED]
        node.limit.release(LIMIT + 1)
        await node.end(calls)

    in_virtual_time(run())


def test_a_forwarded_batch_stops_waiting_for_the_budget_when_this_node_is_not_the_leader_any_more():
    async def run():
        node, records = Node(ads=[HANGING]), pb.PublishRequest(records=[{"value": bytes(SIZE)}])
        request = forward_pb2.ForwardPublishRequest(publish=records, topic_id=id_of("ads"))
        calls = await node.paced(16, 0.1, lambda _: asyncio.create_task(node.forwarded.append_here(request, None)))
        assert not calls[-1].done()
        node.change(ads=[FROZEN])
        with pytest.raises(PenstockError) as caught:
            await asyncio.wait_for(calls[-1], 0.3)
        assert caught.value.reason is Reason.NOT_LEADER
        await node.end(calls)

    in_virtual_time(run())


# ---- records without keys


@pytest.mark.parametrize("trouble", [LEADERLESS, TOO_FEW])
def test_a_partition_that_takes_no_writes_gets_no_records_without_keys_until_it_does(trouble):
    async def run():
        node = Node(clicks=[HEALTHY] * 5 + [trouble])
        calls = await node.paced(50, 0.02, lambda _: node.publish("clicks", 100))
        assert Counter(await asyncio.gather(*calls)) == dict.fromkeys(range(5), 10)
        topic = node.image.topics[id_of("clicks")]
        assert [writable_from(node.image, topic, start) for start in (4, 5, 7)] == [4, 0, 1]
        node.change(clicks=[HEALTHY] * 6)
        assert {await node.publish("clicks", 100) for _ in range(6)} == set(range(6))

    in_virtual_time(run())


@pytest.mark.parametrize(("pause_s", "latency_s"), [(0.02, 20), (0.02, 0.1), (0.003, 0.2)])
def test_a_slow_partition_gets_no_more_than_its_share(pause_s, latency_s):
    async def run():
        node = Node(clicks=[HEALTHY] * 6)
        node.latency_s[3] = latency_s
        calls = await node.paced(300, pause_s, lambda _: node.publish("clicks", 100))
        counts = Counter(call.result() if call.done() else 3 for call in calls)
        assert counts[3] <= 300 / 6 + 0.05 / pause_s, "and one turn"
        await node.end(calls)

    in_virtual_time(run())


def test_calls_at_once_still_share_a_partition():
    async def run():
        node = Node(clicks=[HEALTHY] * 6)
        assert len(set(await asyncio.gather(*[node.publish("clicks", 100) for _ in range(50)]))) == 1

    in_virtual_time(run())


def test_all_partitions_have_their_turns_soon_after_a_burst():
    async def run():
        node = Node(clicks=[HEALTHY] * 6)
        await asyncio.gather(*[node.publish("clicks", 100) for _ in range(300)])
        await asyncio.sleep(1)
        assert Counter([await node.publish("clicks", 100) for _ in range(60)]) == dict.fromkeys(range(6), 10)

    in_virtual_time(run())


def test_each_topic_takes_its_own_turns_until_it_is_deleted():
    async def run():
        node, counts = Node(orders=[HEALTHY] * 6, audit=[HEALTHY] * 6), Counter()
        for topic in ("orders", "audit") * 12:
            counts[topic, await node.publish(topic, 2_000)] += 1
        assert list(counts.values()) == [2] * 12
        node.change(orders=[])
        assert list(node.publisher._turns) == [id_of("audit")]

    in_virtual_time(run())


def test_a_call_with_a_request_id_waits_for_its_one_partition():
    async def run():
        node = Node(clicks=[LEADERLESS if index == partition_of(b"id", 2) else HEALTHY for index in range(2)])
        assert await node.publish("clicks", 100, request_id="id") is Reason.LEADER_NOT_AVAILABLE
        assert not node.logs

    in_virtual_time(run())
