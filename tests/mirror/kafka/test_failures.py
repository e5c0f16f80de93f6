"""Brokers that are silent, gone, replaced, old, or no brokers."""

import asyncio
import contextlib
import signal
import ssl
from dataclasses import replace

import pytest

from penstock.client import TopicPartition
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.mirror.errors import MirrorError, OtherClusterError, SourceUnavailableError
from penstock.mirror.kafka import connection, messages, reader
from penstock.mirror.kafka.cluster import Cluster
from penstock.mirror.source import SourceCluster, SourceFaultKind
from penstock.mirror.topics import stop_of_topic
from penstock.protocol.mirror_setting import MirrorOrigin
from tests.certificates import Authority
from tests.mirror.kafka.real import Client, described, opened, refusal
from tests.mirror.kafka.servers import serving
from tests.mirror.reading import MIB, answer, at, inspected, values_of
from tests.nodes import formatted, running

pytestmark = pytest.mark.long


def replying(reply):
    async def handle(reader, writer):
        await reader.read(1_000)
        writer.write(reply)
        await reader.read()

    return handle


@pytest.mark.parametrize(
    ("reply", "may_pass", "words"),
    [
        (b"HTTP/1.1 400 Bad Request\r\n\r\n", False, "does not speak Kafka's protocol"),
        (b"\x15\x03\x03\x00\x02\x02\x50", False, "it expects TLS"),
        (b"\0\0\0\x05\0\0\0\x01\0", True, "its answer to ApiVersions is not readable"),
        (b"\0\0\0\x0a\0\0\0\x01\0\0\x7f\xff\xff\xff", True, "its answer to ApiVersions is not readable"),
        (b"\0\0\0\x0a\0\0\0\x09" + bytes(6), True, "it answered another request"),
        (b"\0\0\0\x0a\0\0\0\x01" + bytes(6), False, "it does not know Metadata"),
        (b"\0\0\0\x20half", True, "it does not answer"),
    ],
    ids=["HTTP", "TLS", "short", "endless list", "other id", "no requests", "half"],
)
async def test_what_is_no_broker(reply, may_pass, words, monkeypatch):
    if reply.endswith(b"half"):
        monkeypatch.setattr(connection, "SILENCE_S", 0.05)
    async with serving(replying(reply)) as address:
        error = await refusal(address)
    assert (isinstance(error, SourceUnavailableError), f"{address}: " in str(error)) == (may_pass, True)
    assert words in str(error)


async def test_dead_and_silent_addresses_are_passed_over(penstock):
    dead = f"127.0.0.1:{free_ports(1)[0]}"
    error = await refusal(dead)
    assert (type(error), str(error)) == (
        SourceUnavailableError,
        f"no broker of the source answers: {dead}: Connection refused",
    )
    async with serving(replying(b"")) as silent, opened(f"{dead},{silent},{penstock.bootstrap}") as source:
        assert (await source.describe(lambda _: False)).cluster_id


@pytest.mark.parametrize(("trusts", "words"), [(False, "is not trusted"), (True, "is for another host")])
async def test_certificates_that_do_not_count(tmp_path, trusts, words):
    authority = Authority(tmp_path)
    own, tls = authority.issue("broker", "elsewhere"), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(own.certificate, own.key)
    trusted = authority if trusts else Authority(tmp_path, "other")
    (tmp_path / "p").write_text(f"security.protocol=SSL\nssl.truststore.location={trusted.path.as_posix()}")
    async with serving(replying(b""), tls) as address:
        error = await refusal(address, tmp_path / "p")
    assert (type(error), words in str(error)) == (MirrorError, True), error


async def test_an_older_kafka_needs_unverified_and_is_read_with_older_requests(client, monkeypatch):
    """Its versions are Kafka 2.4's. The broker is real, and answers in them."""
    newest = {1: 11, 2: 5, 3: 9, 9: 6, 10: 3, 15: 5, 16: 3, 29: 1, 32: 2, 35: 1, 48: -1, 50: -1, 66: -1, 69: -1, 89: -1}
    version = connection.Connection.version
    monkeypatch.setattr(
        connection.Connection,
        "version",
        lambda self, api: version(self, api._replace(newest=min(api.newest, newest.get(api.key, 99)))),
    )
    assert "older than Kafka 3.1" in str(await refusal(client.bootstrap))
    name = client.new_topic()
    client.write(name, [b"a"])
    client.commit(name, name, 1)
    async with opened(client.bootstrap, unverified=True) as source:
        topic = await described(source, name)
        assert values_of((await answer(source, at(topic))).batches) == [(0, b"a")]
        assert (await inspected(source, at(topic))).bounds == (0, 1, 1)
        known = at(topic, 1, 77)._replace(topic_id=b"of a newer Kafka")
        assert (topic.topic_id, (await inspected(source, known)).bounds) == (b"", (0, 1, 1))
        origin = MirrorOrigin("east", name, known.topic_id)
        assert stop_of_topic(SourceCluster("east", {name: topic}), origin) is None
        (group,) = await source.groups([name, "missing"])
        assert group.offsets == {(name, 0): (1, "")}
        assert group in await source.groups(None)
        assert list(await source.sizes([at(topic).partition])) == [(name, 0)]


async def test_a_throttled_fetch_holds_back_the_next_one_and_nothing_else(penstock, monkeypatch):
    decode, fetches = messages.Api.decode, []

    def throttling(self, *arguments):
        response = decode(self, *arguments)
        if self is messages.FETCH:
            fetches.append(response)
            response.throttle_time_ms = 200_000
        return response

    monkeypatch.setattr(messages.Api, "decode", throttling)
    async with opened(penstock.bootstrap) as source:
        topic = await described(source, penstock.new_topic())
        await inspected(source, at(topic))
        for _ in range(3):
            await source.fetch(source.leader_of(at(topic).partition), [at(topic)], MIB, 10)
        assert (len(fetches), (await inspected(source, at(topic))).bounds) == (1, (0, 0, 0))


async def test_fetches_that_come_back_early_are_not_repeated_in_a_busy_loop(penstock, monkeypatch):
    encode, sent = messages.Api.encode, []

    def impatient(self, version, fields, *arguments):
        if self is messages.FETCH:
            sent.append(fields := {**fields, "max_wait_ms": 0})
        return encode(self, version, fields, *arguments)

    monkeypatch.setattr(messages.Api, "encode", impatient)
    async with opened(penstock.bootstrap) as source:
        topic = await described(source, penstock.new_topic())
        await inspected(source, at(topic))
        began_s = asyncio.get_running_loop().time()
        await source.fetch(source.leader_of(at(topic).partition), [at(topic)], MIB, 300)
    assert asyncio.get_running_loop().time() - began_s >= 0.29
    assert len(sent) <= 0.3 / reader.EMPTY_PAUSE_S + 1


async def test_a_broker_that_is_silent_then_killed_then_of_another_cluster(tmp_path, monkeypatch):
    *ports, kafka_port = free_ports(3)
    plans = [make_plan(ports) for _ in range(2)]
    plans = [replace(plan, nodes=(replace(plan.nodes[0], kafka_port=kafka_port),)) for plan in plans]
    first, second = (formatted(tmp_path / plan.cluster_id, plan) for plan in plans)
    async with contextlib.AsyncExitStack() as stack:
        with running(first):
            client = Client(first.bootstrap)
            source = await stack.enter_async_context(opened(first.bootstrap))
            topic = await described(source, client.new_topic())
            client.write(topic.name, [b"own"])
            await answer(source, at(topic))
            first.signal(1, signal.SIGSTOP)
            with monkeypatch.context() as patch:
                patch.setattr(connection, "SILENCE_S", 0.2)
                for reads in (await source.fetch(1, [at(topic)], MIB, 10), await source.inspect([at(topic)])):
                    assert (reads[0].fault.kind, "does not answer" in reads[0].fault.message) == (
                        SourceFaultKind.UNAVAILABLE,
                        True,
                    )
                with pytest.raises(SourceUnavailableError):
                    await source.groups(None)
            first.kill(1)
            first.start([1])
            assert values_of((await answer(source, at(topic))).batches) == [(0, b"own")]
        with running(second):
            other = Client(second.bootstrap)
            other.write(other.new_topic(name=topic.name), [b"foreign"])
            await source.fetch(1, [at(topic)], MIB, 10)
            for reads in (await source.fetch(1, [at(topic)], MIB, 10), await source.inspect([at(topic)])):
                assert (list(reads[0].batches), "it is of cluster" in reads[0].fault.message) == ([], True)
            for call in (source.describe(lambda _: True), source.groups(None), source.acls()):
                with pytest.raises(OtherClusterError, match="it is of cluster"):
                    await call


async def test_a_renewal_keeps_the_topics_that_are_described_meanwhile(penstock, monkeypatch):
    name, metadata, resume = penstock.new_topic(), Cluster.metadata, asyncio.Event()

    async def slow(self, names):
        if names:
            await resume.wait()
        return await metadata(self, names)

    monkeypatch.setattr(Cluster, "metadata", slow)
    async with opened(penstock.bootstrap) as source:
        renewal = asyncio.create_task(source.sizes([TopicPartition("other", 0)]))
        await described(source, name)
        resume.set()
        await renewal
        assert source.leader_of(TopicPartition(name, 0)) == 1
