"""Calls of Publish in lists get what the interceptors would give them. The real server, interceptors and handler."""

import asyncio
import contextlib
import gzip
from dataclasses import replace
from types import SimpleNamespace

import grpc
import pytest

from penstock.node.guard.access.audit import NoAuditLog
from penstock.node.guard.access.authentication import Authenticator
from penstock.node.guard.access.authorizer import Authorizer
from penstock.node.guard.access.call_rules import TOPIC, WRITE
from penstock.node.guard.access.guard import AccessGuard
from penstock.node.guard.access.identity import hash_of, token_text
from penstock.node.guard.access.interceptor import AccessInterceptor, AuthenticationInterceptor
from penstock.node.guard.access.reauthorization import Reauthorizer
from penstock.node.guard.access.web_tokens import JwtVerifier
from penstock.node.guard.quotas.interceptor import QuotaInterceptor
from penstock.node.guard.quotas.meter import QuotaManager
from penstock.node.guard.quotas.rules import PRODUCED
from penstock.node.guard.quotas.throttling import THROTTLE_KEY
from penstock.node.listeners.metrics.requests import GrpcRequestCounter
from penstock.node.network import in_flight_limit
from penstock.node.network.budget import NodeBudget
from penstock.node.network.loop_grpc import budgeted_call, whole_calls
from penstock.node.network.loop_grpc.memory import CallMemory
from penstock.node.network.loop_grpc.server import SharedLimits
from penstock.node.partitions import AppendResult
from penstock.node.process.clock import wall_ms
from penstock.node.process.counters import GRPC
from penstock.node.services.records import fast_path
from penstock.node.services.records.producer_service import ProducerService
from penstock.node.services.records.publish import PublishHandler
from penstock.node.services.records.publish_fast_path import METHOD, PublishFastPath
from penstock.node.services.rpc.callee_check import ClientCalleeCheckInterceptor
from penstock.node.services.rpc.requests import RequestReader
from penstock.node.services.rpc.server import new_server
from penstock.node.settings.access import WebTokenSettings
from penstock.node.settings.config import NodeLimits
from penstock.protocol.address import Address
from penstock.protocol.batch import parse, read
from penstock.protocol.callee import ASKING, CLUSTER_ID_KEY, CLUSTER_UUID_KEY, NODE_ID_KEY
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.callee import Callee
from penstock.raft.metadata.access import AccessControlImage, AclInfo, TokenInfo, UserInfo
from penstock.raft.metadata.image import MetadataImage, PartitionInfo, TopicConfig, TopicInfo
from penstock.raft.metadata.quotas import QuotaEntity
from penstock.v1 import producer_service_pb2 as pb
from tests.access.provider import AUDIENCE, ISSUER, Provider
from tests.nghttp2 import needs_nghttp2
from tests.node.cluster.forwarders import forwarder_over
from tests.node.network.loop_grpc import ends
from tests.node.requests.locators import lone_locator
from tests.waiting import until

pytestmark = needs_nghttp2
TOKEN = token_text("01", b"secret")
LOGIN = (("authorization", f"Bearer {TOKEN}"),)
EXPIRES_MS = 2**50
ANN = UserInfo("ann", tokens={"01": TokenInfo("01", hash_of(TOKEN), 0, EXPIRES_MS)})
MAY_WRITE = {
    name: AclInfo(TOPIC, name, prefixed=False, principal="User:ann", host="*", operation=WRITE, denies=False)
    for name in "ab"
}
LED = (PartitionInfo(0, (1,), (1,), (), 1, 0, 0, 1),)
IMAGE = MetadataImage(
    topics={name.encode() * 16: TopicInfo(name.encode() * 16, name, TopicConfig(), LED) for name in "abc"},
    topic_ids={name: name.encode() * 16 for name in "abc"},
    access=AccessControlImage({"ann": ANN}, frozenset(MAY_WRITE.values()), {"01": "ann"}),
)


class Node:
    """A node with access control that leads the topics a, b and c. Ann may write to the first two."""

    is_leader = True

    def __init__(self, provider):
        self.image, self.provider, self.ahead_ms = IMAGE, provider, 0
        self.log, self.held, self.holds, self.refusal, self.handled = [], [], False, None, 0
        locator, limits = lone_locator(1, self, SimpleNamespace(find=lambda _: self), lambda: True), NodeLimits()
        self.counters, self.quotas = locator.counters, QuotaManager(lambda: self.image.quotas)
        authorizer = Authorizer(lambda: self.image.access, (), NoAuditLog(), is_current=lambda: True)
        web_tokens = JwtVerifier(WebTokenSettings(provider.path, ISSUER, AUDIENCE, "sub"), self.now_ms)
        logins = Authenticator(lambda: self.image.access, lambda _: None, self.now_ms, web_tokens)
        self.guard = AccessGuard(logins, authorizer, NoAuditLog(), Reauthorizer(authorizer, self.now_ms))
        self.publisher = PublishHandler(1, locator, forwarder_over(lambda _: None), limits)
        publish_path = PublishFastPath(self.publisher, locator, self.quotas, self.guard, limits.request_objects)
        interceptors = (
            GrpcRequestCounter(self.counters),
            ClientCalleeCheckInterceptor(self._callee),
            AuthenticationInterceptor(self.guard, lambda _: None),
            RequestReader(limits.request_objects),
            AccessInterceptor(self.guard, lambda: self.image),
            QuotaInterceptor(self.quotas),
        )
        self.server, self.memory = new_server(interceptors, on_loop=True), CallMemory(8 << 20, 8 << 20)
        self.server.share_limits(SharedLimits(NodeBudget(), lambda _: False, self.memory))
        service = ProducerService(locator, self.publisher, None, limits, self.quotas, publish_path)
        self.server.add_generic_rpc_handlers((service.handler(), *self.other_handlers(locator)))
        self.address = Address("127.0.0.1", self.server.add_insecure_port("127.0.0.1:0"))

    def other_handlers(self, locator):
        return ()

    def now_ms(self):
        return wall_ms() + self.ahead_ms

    def _callee(self):
        self.handled += 1  # the first interceptor asks for each call that has a handler
        return Callee("ours", "0" * 32, 1)

    def append_batch(self, request, done):
        if self.refusal is not None:
            raise self.refusal
        result = AppendResult(len(self.log), 1, 0, 0, 0, duplicate=False)
        self.log += [record.value for record in read(parse(request.payload)[1])]
        self.held.append(lambda: done(result))
        if not self.holds:
            self.release()

    def release(self):
        self.holds = False
        while self.held:
            self.held.pop(0)()

    def change(self, **access):
        old, self.image = self.image, replace(self.image, access=replace(self.image.access, **access))
        self.guard.reauthorizer.on_change(old.access, self.image.access)

    def call(self, value=b"v", topic="a", metadata=LOGIN, **options):
        stub = self.channel.unary_unary(METHOD, pb.PublishRequest.SerializeToString, pb.PublishResponse.FromString)
        return stub(pb.PublishRequest(topic=topic, records=[{"value": value}]), metadata=metadata, **options)

    async def running(self, count):
        await until(lambda: self.counters.running[GRPC, "Publish"] == count, what=f"{count} calls run")


@pytest.fixture
async def node(tmp_path, monkeypatch):
    """Its client's first call, to the topic a, has passed the interceptors."""
    monkeypatch.setattr(fast_path, "LIFETIME_S", 3_600)
    monkeypatch.setattr(whole_calls, "ARRIVAL_S", 3_600)
    node = Node(Provider(tmp_path / "keys.json"))
    await node.server.start()
    async with grpc.aio.insecure_channel(str(node.address)) as node.channel:
        await node.call(b"first")
        yield node
    await node.server.stop(None)
    node.guard.reauthorizer.close()
    left = node.counters.running[GRPC, "Publish"], node.publisher.unanswered.used, node.memory.held_bytes
    assert (*left, node.server.whole_calls.open, node.guard.reauthorizer._open) == (0, 0, 0, {}, {})


async def reason_of(call):
    with pytest.raises(grpc.RpcError) as caught:
        await call
    return from_call(caught.value).reason


async def test_later_calls_need_no_handlers_and_have_their_own_offsets(node):
    values = [b"%d" % number for number in range(50)]
    responses = await asyncio.gather(*map(node.call, values))
    assert [node.log[response.records[0].offset] for response in responses] == values
    assert (node.handled, node.counters.requests[GRPC, "Publish"]) == (1, 51)


async def test_an_authorization_is_for_one_topic_and_one_set_of_headers(node):
    assert await reason_of(node.call(topic="c")) is Reason.ACCESS_DENIED
    assert await reason_of(node.call(topic="c")) is Reason.ACCESS_DENIED
    assert await reason_of(node.call(metadata=())) is Reason.UNAUTHENTICATED
    assert await reason_of(node.call(metadata=(*LOGIN, (NODE_ID_KEY, "2")))) is Reason.NOT_SERVING
    assert node.log == [b"first"]
    assert node.counters.errors[GRPC, "Publish", "ACCESS_DENIED"] == 2


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda node: node.change(acls=frozenset({MAY_WRITE["b"]})), Reason.ACCESS_DENIED),
        (lambda node: node.change(users={"ann": replace(ANN, tokens={})}, token_users={}), Reason.UNAUTHENTICATED),
        (lambda node: setattr(node, "ahead_ms", EXPIRES_MS), Reason.UNAUTHENTICATED),
    ],
    ids=["right", "revoked token", "expired token"],
)
async def test_the_next_call_after_a_loss_is_refused(node, change, reason):
    change(node)
    assert await reason_of(node.call()) is reason
    assert node.log == [b"first"]


async def test_the_next_call_is_refused_when_the_key_of_its_token_is_gone(node):
    login = (("authorization", f"Bearer {node.provider.issue('ann')}"),)
    await node.call(metadata=login)
    await node.call(metadata=login)
    assert node.handled == 2
    node.provider.add_key()
    node.provider.write(only_newest=True)
    assert await reason_of(node.call(metadata=login)) is Reason.UNAUTHENTICATED


async def test_a_lost_right_ends_the_calls_for_its_topic_and_no_others(node):
    await node.call(topic="b")
    node.holds = True
    sent = [node.call(b"sent"), node.call(b"other", "b")]
    await node.running(2)
    waiting = node.call(b"waiting")
    await node.running(3)
    node.change(acls=frozenset({MAY_WRITE["b"]}))
    assert [await reason_of(sent[0]), await reason_of(waiting)] == [Reason.OUTCOME_UNKNOWN] * 2
    node.release()
    await sent[1]
    assert (node.handled, b"waiting" in node.log) == (2, False)


async def test_a_quota_applies_from_the_next_call_on(node):
    node.image = replace(node.image, quotas={QuotaEntity(user="ann"): {PRODUCED: 1.0}})
    await node.call(bytes(1_000))
    assert await reason_of(node.call()) is Reason.THROTTLED


async def test_the_pause_of_one_call_is_not_reported_to_the_next(node, monkeypatch):
    async def until_the_quota_is_gone(_):
        node.image = replace(node.image, quotas={})

    monkeypatch.setattr("penstock.node.guard.quotas.interceptor.sleep_before_effect", until_the_quota_is_gone)
    node.quotas.now_s = lambda: 0.0
    node.image = replace(node.image, quotas={QuotaEntity(user="ann"): {PRODUCED: 1_000.0}})
    await node.call(bytes(5_000))
    assert [THROTTLE_KEY in await node.call().trailing_metadata() for _ in range(3)] == [True, False, False]


async def test_the_quota_of_another_user_costs_nothing(node):
    node.image = replace(node.image, quotas={QuotaEntity(user="bob"): {PRODUCED: 1.0}})
    for _ in range(3):
        await node.call()
    assert node.handled == 2


async def test_a_measurement_of_usage_sees_each_call(node):
    with node.quotas.measuring():
        for _ in range(3):
            await node.call()
    assert node.handled == 4


async def test_a_caller_logs_in_again_after_a_while(node, monkeypatch):
    monkeypatch.setattr(fast_path, "LIFETIME_S", 0)
    node.change()
    for _ in range(3):
        await node.call()
    assert node.handled == 4


async def test_each_answer_names_the_cluster_if_the_caller_asks(node):
    for _ in range(2):
        call = node.call(metadata=(*LOGIN, (CLUSTER_UUID_KEY, ASKING)))
        assert (await call.trailing_metadata())[CLUSTER_ID_KEY] == b"ours"
    assert node.handled == 2


async def test_a_refusal_of_the_partition_has_its_reason_and_is_counted(node):
    node.refusal = PenstockError(Reason.NOT_ENOUGH_REPLICAS, "too few")
    assert await reason_of(node.call()) is Reason.NOT_ENOUGH_REPLICAS
    assert (node.handled, node.counters.errors[GRPC, "Publish", "NOT_ENOUGH_REPLICAS"]) == (1, 1)


async def test_a_call_that_is_cancelled_is_not_sent(node):
    node.holds = True
    sent = node.call(b"sent")
    await node.running(1)
    leaving, staying = node.call(b"leaves"), node.call(b"stays")
    await node.running(3)
    leaving.cancel()
    await node.running(2)
    node.release()
    await asyncio.gather(sent, staying)
    assert (node.handled, node.log) == (1, [b"first", b"sent", b"stays"])


async def test_a_node_without_capacity_lets_calls_wait(node):
    node.holds, node.publisher.unanswered.limit = True, 1
    calls = [node.call()]
    await node.running(1)
    calls.append(node.call())
    await until(lambda: node.publisher.unanswered._small, what="the second call waits")
    node.release()
    assert [response.records[0].offset for response in await asyncio.gather(*calls)] == [1, 2]


async def test_calls_beyond_the_limit_get_handlers(node, monkeypatch):
    monkeypatch.setattr("penstock.node.network.loop_grpc.server.MAX_CALLS", 2)
    node.holds = True
    calls = [node.call() for _ in range(5)]
    await node.running(5)
    node.release()
    await asyncio.gather(*calls)
    assert node.handled == 1 + 3


async def test_a_server_that_stops_says_so(node):
    node.holds = True
    call = node.call()
    await node.running(1)
    await node.server.stop(None)
    assert await call.code() is grpc.StatusCode.UNAVAILABLE


# ---- frames that gRPC's library does not send

HEADERS = {":path": METHOD, "grpc-encoding": "gzip", **dict(LOGIN)}
REQUEST = pb.PublishRequest(topic="a", records=[{"value": b"raw"}]).SerializeToString()


@contextlib.asynccontextmanager
async def authorized_client(node):
    async with ends.raw_client(node.address) as client:
        client.writer.write(ends.call(1, "", ends.message(REQUEST), HEADERS))
        await client.next(ends.DATA)
        node.log.clear()
        yield client


async def until_ended(client, stream):
    """Return the last header block of a stream."""
    while (found := await client.next(ends.HEADERS)).stream != stream or not found.flags & ends.END_STREAM:
        pass
    return found.payload


async def test_a_request_may_come_in_pieces(node):
    async with authorized_client(node) as client:
        client.writer.write(ends.call(3, "", None, HEADERS))
        for byte in ends.message(REQUEST):
            client.writer.write(ends.frame(ends.DATA, bytes([byte]), 0, 3))
            await client.round_trip()
        client.writer.write(ends.frame(ends.DATA, b"", ends.END_STREAM, 3))
        await until_ended(client, 3)
    assert (node.handled, node.log) == (2, [b"raw"])


@pytest.mark.parametrize(
    ("data", "appended"),
    [
        (ends.message(gzip.compress(REQUEST), 1), 1),
        (ends.message(REQUEST * 100), 100),
        (ends.message(REQUEST) * 2, 1),
        (ends.message(REQUEST)[:-1], 0),
        (ends.message(b"\xff"), 0),
        (b"", 0),
    ],
    ids=["compressed", "many records", "two requests", "cut off", "no request of Publish", "empty"],
)
async def test_an_unusual_request_gets_a_handler(node, data, appended):
    async with authorized_client(node) as client:
        client.writer.write(ends.call(3, "", data, HEADERS))
        await until_ended(client, 3)
    assert (node.handled, node.log) == (3, [b"raw"] * appended)


async def test_a_large_request_gets_a_handler(node):
    await node.call(bytes(100_000))
    assert (node.handled, node.log[1:]) == (2, [bytes(100_000)])


async def test_a_request_that_does_not_come_gets_a_handler_which_watches_it(node):
    async with authorized_client(node) as client:
        client.writer.write(ends.call(3, "", None, HEADERS) + ends.frame(ends.DATA, ends.message(REQUEST)[:7], 0, 3))
        await client.round_trip()
        node.server.whole_calls._check_arrivals()
        await until(lambda: node.memory._arrivals, what="its pace is watched")
        client.writer.write(ends.frame(ends.DATA, ends.message(REQUEST)[7:], ends.END_STREAM, 3))
        await until_ended(client, 3)
    assert node.log == [b"raw"]


async def test_a_call_that_is_reset_as_it_arrives_has_no_effect(node):
    async with authorized_client(node) as client:
        client.writer.write(ends.call(3, "", ends.message(REQUEST), HEADERS) + ends.reset(3))
        assert [await client.round_trip() for _ in range(2)] == [True, True]
    assert node.log == []


async def test_the_node_ends_a_call_at_its_deadline_and_does_not_send_it(node):
    async with authorized_client(node) as client:
        node.holds = True
        client.writer.write(ends.call(3, "", ends.message(REQUEST), HEADERS))
        await node.running(1)
        client.writer.write(ends.call(5, "", ends.message(REQUEST), HEADERS | {"grpc-timeout": "50m"}))
        await until_ended(client, 5)
        node.release()
        await until_ended(client, 3)
    assert node.log == [b"raw"]


@pytest.mark.parametrize(
    "unusual", [{"value": bytes(9_000)}, {"headers": [{"key": "k"}] * 40}], ids=["large", "headers"]
)
async def test_no_call_overtakes_an_earlier_one_that_gets_a_handler(node, unusual):
    records = [{"value": b"1"}, {"value": b"2"} | unusual, {"value": b"3"}]
    requests = [ends.message(pb.PublishRequest(topic="a", records=[one]).SerializeToString()) for one in records]
    async with authorized_client(node) as client:
        client.writer.write(b"".join(ends.call(3 + 2 * at, "", data, HEADERS) for at, data in enumerate(requests)))
        await until(lambda: len(node.log) == 3, what="all are appended")
    assert node.log == [one["value"] for one in records]


async def test_a_login_with_a_key_that_is_removed_while_its_request_comes_authorizes_no_other_call(node):
    headers = HEADERS | {"authorization": f"Bearer {node.provider.issue('ann')}"}
    async with ends.raw_client(node.address) as client:
        client.writer.write(ends.call(1, "", None, headers))
        await until(lambda: node.memory._arrivals, what="the handler waits for the request")
        node.provider.add_key()
        node.provider.write(only_newest=True)
        client.writer.write(ends.frame(ends.DATA, ends.message(REQUEST), ends.END_STREAM, 1))
        await until_ended(client, 1)
        client.writer.write(ends.call(3, "", ends.message(REQUEST), headers))
        await until_ended(client, 3)
    assert node.log == [b"first", b"raw"]


async def test_calls_without_a_leader_leave_grpcs_memory_and_large_ones_stay_unread_until_there_is_one(
    node, monkeypatch
):
    monkeypatch.setattr(in_flight_limit, "PATIENCE_S", 3_600)
    monkeypatch.setattr(budgeted_call, "HELD_BACK_S", 3_600)
    budget, topic, value = node.publisher.unanswered.stalled.budget, IMAGE.topics[b"b" * 16], bytes(100_000)
    budget.limit, node.high_watermark, node.memory.ordinary.limit = 250_000, 0, 1
    leaderless = replace(topic, partitions=(replace(LED[0], leader=-1),))
    node.image = replace(IMAGE, topics={**IMAGE.topics, topic.topic_id: leaderless})
    calls = [node.call(value, "b") for _ in range(12)]
    await until(lambda: len(node.server.handlers) == 12 and node.memory.held_back, what="the budget is full")
    await node.call(value, "a")
    assert (len(node.memory.stalled_calls), budget.used // len(value), node.publisher.unanswered.used) == (4, 3, 0)
    budget.limit += 100_000  # the one that waits gets in, the next one waits, and the others stay unread
    await until(lambda: len(node.memory.stalled_calls) >= 5, what="one more call is read")
    await node.call(value, "a")
    assert (len(node.memory.stalled_calls), budget.used // len(value), any(call.done() for call in calls)) == (
        5,
        4,
        False,
    )
    node.image = IMAGE
    await asyncio.gather(*calls)
    await until(lambda: not node.memory.stalled_calls, what="the calls have ended")
    assert (len(node.log), budget.used, node.memory.held_back) == (15, 0, {})
