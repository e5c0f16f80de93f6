"""Calls of GetKeys in lists get what the interceptors would give them. The real server, interceptors and reader."""

import asyncio
from dataclasses import replace

import grpc
import pytest

from penstock.internal.v1 import keys_pb2
from penstock.node.guard.access.call_rules import READ
from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED
from penstock.node.network.loop_grpc import whole_calls
from penstock.node.process.counters import GRPC
from penstock.node.requests.keys.calls import NodeCaller
from penstock.node.requests.keys.leader_reads import READ_METHOD
from penstock.node.requests.keys.reader import KeyReader
from penstock.node.services.records import fast_path
from penstock.node.services.records.key_fast_path import KeyReadFastPath
from penstock.node.services.records.key_service import KeyService
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.quotas import QuotaEntity
from penstock.v1 import key_service_pb2 as pb
from penstock.v1.key_service_pb2_grpc import KeyServiceStub
from tests.access.provider import Provider
from tests.nghttp2 import needs_nghttp2
from tests.node.cluster.forwarders import forwarder_over
from tests.node.services.records.test_publish_fast_path import ANN, EXPIRES_MS, LOGIN, MAY_WRITE, Node, reason_of
from tests.waiting import until

pytestmark = needs_nghttp2
MAY_READ = MAY_WRITE["a"]._replace(operation=READ)


class ReadNode(Node):
    """Ann may read the topic a. Its leader is played: a key's value is the key, twice."""

    def other_handlers(self, locator):
        topics = self.image.topics.items()
        topics = {name: replace(topic, config=replace(topic.config, key_index=True)) for name, topic in topics}
        self.image = replace(self.image, topics=topics)
        self.change(acls=frozenset({MAY_READ, *MAY_WRITE.values()}))
        self.may_answer, self.rounds = asyncio.Event(), 0
        self.may_answer.set()
        reader = KeyReader(locator, NodeCaller(1, forwarder_over(lambda _: None), {READ_METHOD: self._read_keys}))
        lists = KeyReadFastPath(reader, locator, self.quotas, self.guard, 1_000)
        return (KeyService(locator, reader, self, None, lists).handler(),)

    async def _read_keys(self, data, _):
        self.rounds += 1
        await self.may_answer.wait()
        keys = keys_pb2.ReadKeysRequest.FromString(data).keys
        results = [pb.KeyResult(record={"value": 2 * key}).SerializeToString() for key in keys]
        found = {"positions": range(len(keys)), "results": results}
        return keys_pb2.ReadKeysResponse(partitions=[found]).SerializeToString()

    async def append(self, *_):
        return b""

    async def get(self, *keys, topic="a", **fields):
        response = await self.keys.GetKeys(pb.GetKeysRequest(topic=topic, keys=keys, **fields), metadata=LOGIN)
        return [result.record.value for result in response.results]


@pytest.fixture
async def node(tmp_path, monkeypatch):
    """Its client's first call has passed the interceptors."""
    monkeypatch.setattr(fast_path, "LIFETIME_S", 3_600)
    monkeypatch.setattr(whole_calls, "ARRIVAL_S", 3_600)
    node = ReadNode(Provider(tmp_path / "keys.json"))
    await node.server.start()
    async with grpc.aio.insecure_channel(str(node.address)) as channel:
        node.keys = KeyServiceStub(channel)
        await node.get(b"first")
        yield node
    await node.server.stop(None)
    node.guard.reauthorizer.close()
    assert (node.counters.running[GRPC, "GetKeys"], node.server.whole_calls.open) == (0, {})


async def test_later_calls_need_no_handlers_and_have_their_own_results(node):
    keys = [b"%d" % number for number in range(150)]
    assert await asyncio.gather(*(node.get(key, b"k") for key in keys)) == [[2 * key, b"kk"] for key in keys]
    assert (node.handled, node.counters.requests[GRPC, "GetKeys"]) == (1, 151)


async def test_what_is_wrong_or_of_another_topic_gets_its_error(node):
    assert await reason_of(node.get(b"k", topic="b")) is Reason.ACCESS_DENIED
    assert await reason_of(node.get()) is Reason.INVALID_ARGUMENT
    assert await reason_of(node.get(b"k", partition=1)) is Reason.UNKNOWN_PARTITION


@pytest.mark.parametrize("is_under_way", [False, True])
@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda node: node.change(acls=frozenset()), Reason.ACCESS_DENIED),
        (lambda node: node.change(users={"ann": replace(ANN, tokens={})}, token_users={}), Reason.UNAUTHENTICATED),
        (lambda node: setattr(node, "ahead_ms", EXPIRES_MS), Reason.UNAUTHENTICATED),
    ],
    ids=["right", "revoked token", "expired token"],
)
async def test_no_record_is_sent_after_a_loss(node, change, reason, is_under_way):
    node.may_answer.clear()
    call = asyncio.create_task(reason_of(node.get(b"k")))
    if is_under_way:
        await until(lambda: node.rounds == 2)
    change(node)
    node.may_answer.set()
    assert await call is reason


async def test_large_records_get_handlers_and_only_the_first_is_read_twice(node):
    key = bytes(whole_calls.MAX_BYTES * 3 // 4)
    assert [await node.get(key) for _ in range(3)] == [[2 * key]] * 3
    assert (node.handled, node.rounds) == (4, 5)


async def test_a_call_that_is_cancelled_gets_no_answer(node):
    node.may_answer.clear()
    call = asyncio.create_task(node.get(b"k"))
    await until(lambda: node.rounds == 2)
    call.cancel()
    await until(lambda: not node.server.whole_calls.open)
    node.may_answer.set()
    assert await node.get(b"k") == [b"kk"]


async def test_reads_use_the_quota_of_consumers_from_the_next_call_on(node):
    node.image = replace(node.image, quotas={QuotaEntity(user="ann"): {CONSUMED: 1.0}})
    await node.get(bytes(1_000))
    assert await reason_of(node.get(b"k")) is Reason.THROTTLED


async def test_appends_use_the_quota_of_producers_with_a_key_for_each_record(node):
    node.image = replace(node.image, quotas={QuotaEntity(user="ann"): {PRODUCED: 1_000.0}})
    request = pb.AppendToKeyRequest(topic="a", key=bytes(500), records=[{}] * 200)
    await node.keys.AppendToKey(request, metadata=LOGIN)
    assert await reason_of(node.keys.AppendToKey(request, metadata=LOGIN)) is Reason.THROTTLED
