"""KeyedTopic and `penstock get` on real nodes."""

import asyncio
import multiprocessing
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import grpc
import pytest

from penstock.client import (
    Admin,
    IncompatibleSchemaError,
    InvalidRequestError,
    KeyChangedError,
    KeyedTopic,
    KeyInOtherPartitionError,
    NewRecord,
    NoKeyIndexError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
    Producer,
    Schema,
    UnavailableError,
    UndecodableRecordError,
    UnknownSchemaError,
    UnknownTopicError,
    blocking,
)
from penstock.client.local.cluster import DevCluster
from penstock.client.network.retry import RetryingCaller
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.v1.key_service_pb2 import AppendToKeyRequest, GetKeysRequest
from tests.commands import Commands

PARTITIONS = 3


@dataclass(frozen=True)
class Customer:
    number: int


@dataclass(frozen=True)
class Address:
    city: str


LATER_CUSTOMER = Schema(
    {
        "type": "record",
        "name": "Customer",
        "fields": [{"name": "number", "type": "long"}, {"name": "region", "type": "string", "default": "eu"}],
    }
)


@pytest.fixture
def bootstrap(calm_cluster: DevCluster) -> str:
    return calm_cluster.bootstrap


@pytest.fixture
def name(bootstrap: str) -> str:
    """A new topic with the index."""
    with blocking.Admin(bootstrap) as admin:
        return admin.create_topic(f"keyed-{os.urandom(4).hex()}", PARTITIONS, config={"key_index": True}).name


async def test_a_key_is_created_changed_and_deleted(bootstrap: str, name: str) -> None:
    async with KeyedTopic(bootstrap, name) as topic:
        assert await topic.get(b"a") is None
        stamped = NewRecord(b"two", headers=[("by", b"ada"), ("none", None)], timestamp_ms=7)
        first, second = await topic.append(b"a", [b"one", stamped], expected_offset=None)
        latest = await topic.get(b"a")
        assert latest[:7] == (name, first.partition, first.offset + 1, 7, b"a", b"two", stamped.headers)
        for outdated in (None, first.offset):
            with pytest.raises(KeyChangedError) as conflict:
                await topic.append(b"a", [b"late"], expected_offset=outdated)
            assert conflict.value.offset == second.offset
        await topic.append(b"a", [None], expected_offset=second.offset)
        with pytest.raises(KeyChangedError) as conflict:
            await topic.append(b"a", [b"late"], expected_offset=second.offset)
        assert (conflict.value.offset, await topic.get(b"a")) == (None, None)
        assert [record.value async for record in topic.history(b"a", second.offset)] == [b"two", None]


@pytest.mark.long
async def test_any_number_of_keys_and_records_come_in_order(bootstrap: str, name: str) -> None:
    values = {b"%d" % number: b"v%d" % number for number in range(2_100)}
    values |= {b"large-%d" % number: bytes([number]) * 900_000 for number in range(7)}
    async with Producer(bootstrap) as producer, KeyedTopic(bootstrap, name) as topic:
        for key, value in values.items():
            await producer.send(name, value, key=key)
        await producer.flush()
        long_keys = [bytes([number]) * 60_000 for number in range(80)]
        keys = [*reversed(values), *long_keys, b"7"]
        assert [one and one.value for one in await topic.get_many(iter(keys))] == [values.get(key) for key in keys]
        await topic.append(b"busy", values := [b"%d" % number for number in range(2_100)], expected_offset=None)
        assert [record.value async for record in topic.history(b"busy")] == values
    with blocking.KeyedTopic(bootstrap, name) as twin:
        assert [record.value for record in twin.history(b"busy")] == values


@pytest.mark.long
async def test_a_history_does_not_go_on_behind_deleted_records(bootstrap: str, name: str) -> None:
    async with Admin(bootstrap) as admin, KeyedTopic(bootstrap, name) as topic:
        first, *_ = await topic.append(b"a", [b"0", b"1", b"2"], expected_offset=None)
        await admin.trim_topic(name, {first.partition: 2})
        with pytest.raises(OffsetOutOfRangeError, match="offsets 1 to 1 are deleted"):
            await anext(topic.history(b"a", 1))
        for start in (0, 2):
            assert [record.value async for record in topic.history(b"a", start)] == [b"2"]


@pytest.mark.long
async def test_a_huge_key_is_refused(bootstrap: str, name: str) -> None:
    async with KeyedTopic(bootstrap, name) as topic:
        for call in (topic.get(bytes(1 << 20)), topic.append(bytes(1 << 20), [b""], expected_offset=None)):
            with pytest.raises(InvalidRequestError, match="bytes of keys, the limit is 131072"):
                await call


@pytest.mark.long
async def test_an_append_that_has_only_waited_has_had_no_effect(bootstrap: str, name: str) -> None:
    async with (
        Producer(bootstrap, transactional_id=name) as producer,
        KeyedTopic(bootstrap, name) as topic,
        producer.transaction() as transaction,
    ):
        await transaction.send_and_wait(name, b"open", key=b"a")
        outcomes = []
        while outcomes[-2:] != [Reason.KEY_NOT_READY] * 2:  # a busy node may really answer too late
            assert len(outcomes) < 10
            with pytest.raises((UnavailableError, OutcomeUnknownError)) as refusal:
                await topic.append(b"a", [b"v"], expected_offset=None, timeout=2)
            outcomes.append(refusal.value.reason)


@pytest.mark.long
async def test_a_key_in_other_partitions_is_found_or_refused(bootstrap: str, name: str) -> None:
    home = partition_of(b"a", PARTITIONS)
    other = (home + 1) % PARTITIONS
    async with Producer(bootstrap) as producer, KeyedTopic(bootstrap, name) as topic:
        stray = await producer.send_and_wait(name, b"stray", key=b"a", partition=other)
        assert (await topic.get(b"a")).partition == other
        with pytest.raises(KeyInOtherPartitionError):
            await topic.append(b"a", [b"next"], expected_offset=stray.offset)
        await topic.append(b"a", [b"next"], expected_offset=stray.offset, partition=other)
        await producer.send_and_wait(name, b"at home", key=b"a")
        with pytest.raises(KeyInOtherPartitionError) as refusal:
            await topic.get(b"a")
        assert set(refusal.value.partitions) == {home, other}
        assert [record.value async for record in topic.history(b"a", partition=other)] == [b"stray", b"next"]


@pytest.mark.long
async def test_a_missing_topic_or_index_is_named(bootstrap: str) -> None:
    async with Admin(bootstrap) as admin, KeyedTopic(bootstrap, "later") as topic:
        with pytest.raises(UnknownTopicError):
            await topic.get(b"a")
        await admin.create_topic("later", PARTITIONS)
        with pytest.raises(NoKeyIndexError):
            await topic.get(b"a")
        await admin.alter_topic("later", {"key_index": True})
        assert await topic.get(b"a") is None


@pytest.mark.long
async def test_calls_go_to_the_leader_of_the_key(calm_cluster: DevCluster, name: str, monkeypatch) -> None:
    attempt, asked = RetryingCaller._attempt, []

    async def noting(self, rpc, request, returns, address, timeout_ms):
        answer = await attempt(self, rpc, request, returns, address, timeout_ms)
        if isinstance(request, GetKeysRequest):
            asked.append(address)
        return answer

    keys = [b"%d" % number for number in range(12)]
    async with Admin(calm_cluster.bootstrap) as admin, KeyedTopic(calm_cluster.bootstrap, name) as topic:
        leaders = [partition.leader for partition in (await admin.describe_topic(name)).partitions]
        monkeypatch.setattr(RetryingCaller, "_attempt", noting)
        for key in keys:
            await topic.get(key)
    addresses = {node.node_id: node.client for node in calm_cluster.plan.nodes}
    assert asked == [addresses[leaders[partition_of(key, PARTITIONS)]] for key in keys]


# ---- Lost answers


def break_first_append(monkeypatch, meanwhile: Callable[[], Awaitable[object]], *, arrives: bool) -> None:
    """Let the connection of the next append break, before or after the node has got it."""
    attempt = RetryingCaller._attempt

    async def breaking(self, rpc, request, *rest):
        if not isinstance(request, AppendToKeyRequest):
            return await attempt(self, rpc, request, *rest)
        monkeypatch.setattr(RetryingCaller, "_attempt", attempt)
        if arrives:
            await attempt(self, rpc, request, *rest)
        await meanwhile()
        raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), "broken")

    monkeypatch.setattr(RetryingCaller, "_attempt", breaking)


@pytest.mark.long
@pytest.mark.parametrize(
    ("exists", "arrives", "error"),
    [(True, True, None), (False, True, None), (True, False, KeyChangedError), (False, False, OutcomeUnknownError)],
)
async def test_a_lost_answer_is_never_a_false_conflict(bootstrap, name, monkeypatch, *, exists, arrives, error) -> None:
    async with Producer(bootstrap) as rival, KeyedTopic(bootstrap, name) as topic:
        offset = (await rival.send_and_wait(name, b"old", key=b"a")).offset if exists else None
        break_first_append(monkeypatch, lambda: rival.send_and_wait(name, b"rival", key=b"a"), arrives=arrives)
        (outcome,) = await asyncio.gather(topic.append(b"a", [b"own"], expected_offset=offset), return_exceptions=True)
        own = [record.offset async for record in topic.history(b"a") if record.value == b"own"]
    if error is None:
        assert [(delivery.offset, delivery.duplicate) for delivery in outcome] == [(at, True) for at in own]
    else:
        assert (type(outcome), own) == (error, [])


@pytest.mark.long
async def test_another_client_can_repeat_an_append_with_its_id(bootstrap: str, name: str) -> None:
    results = []
    for _ in range(2):
        async with KeyedTopic(bootstrap, name) as topic:
            results += await topic.append(b"a", [b"v"], expected_offset=None, request_id="open-a")
    assert [(one.offset, one.duplicate) for one in results] == [(0, False), (0, True)]


@pytest.mark.long
@pytest.mark.filterwarnings("ignore:.*multi-threaded.*:DeprecationWarning")
def test_a_blocking_client_goes_on_in_a_forked_child(bootstrap: str, name: str) -> None:
    with blocking.KeyedTopic(bootstrap, name) as topic:
        (first,) = topic.append(b"a", [b"parent"], expected_offset=None)
        child = multiprocessing.get_context("fork").Process(
            target=lambda: topic.append(b"a", [b"child"], expected_offset=first.offset)
        )
        child.start()
        child.join()
        assert (child.exitcode, topic.get(b"a").value) == (0, b"child")


# ---- Schemas


async def subjects_of(admin: Admin, topic: str) -> list[tuple[str, int]]:
    return [(one.subject, len(one.versions)) for one in (await admin.list_subjects(topic)).subjects]


@pytest.mark.long
async def test_only_an_append_registers_schemas(bootstrap: str, name: str) -> None:
    schemas: dict[str, Any] = {"key_schema": Customer, "value_schema": Address}
    async with Admin(bootstrap) as admin, KeyedTopic(bootstrap, name, **schemas) as topic:
        assert await topic.get(Customer(1)) is None
        assert [record async for record in topic.history(Customer(1))] == []
        assert await subjects_of(admin, name) == []
        await topic.append(Customer(1), [Address("Bern")], expected_offset=None)
        async with Producer(bootstrap, **schemas) as producer:
            await producer.send_and_wait(name, Address("Köln"), key=Customer(1))
        assert (await topic.get(Customer(1)))[4:6] == (Customer(1), Address("Köln"))
    async with KeyedTopic(bootstrap, name, key_schema=Customer, value_schema=Schema.as_written()) as reader:
        assert [record.value async for record in reader.history(Customer(1))] == [{"city": "Bern"}, {"city": "Köln"}]
    async with KeyedTopic(bootstrap, name, key_schema=Customer, value_schema=Customer) as wrong:
        with pytest.raises(UndecodableRecordError, match="value_schema that reads it"):
            await wrong.get(Customer(1))


@pytest.mark.long
async def test_a_key_of_another_version_is_never_missed(bootstrap: str, name: str) -> None:
    async with (
        Admin(bootstrap) as admin,
        KeyedTopic(bootstrap, name, key_schema=Customer) as old,
        KeyedTopic(bootstrap, name, key_schema=LATER_CUSTOMER) as new,
        Producer(bootstrap, key_schema=LATER_CUSTOMER) as producer,
    ):
        key = {"number": 1, "region": "eu"}
        await old.append(Customer(1), [b"old"], expected_offset=None)
        for call in (new.get(key), new.append(key, [b"new"], expected_offset=None)):
            with pytest.raises(IncompatibleSchemaError, match="another schema than key_schema"):
                await call
        with pytest.raises(IncompatibleSchemaError, match="has key_index"):
            await producer.send_and_wait(name, b"new", key=key)
        assert (await old.get(Customer(1))).value == b"old"
        await admin.register_schema(f"{name}-key", LATER_CUSTOMER)
        for call in (old.get(Customer(1)), new.get(key), anext(old.history(Customer(1)))):
            with pytest.raises(IncompatibleSchemaError, match="have 2 schemas"):
                await call


@pytest.mark.long
async def test_records_whose_keys_have_no_subject_are_not_taken_for_absent(bootstrap: str, name: str) -> None:
    async with Producer(bootstrap) as producer, KeyedTopic(bootstrap, name, key_schema=Customer) as topic:
        await producer.send_and_wait(name, b"copied", key=b"\0\0\0\0\1\2")
        with pytest.raises(UnknownSchemaError, match="has records, but no schema for its keys"):
            await topic.get(Customer(1))


# ---- The command


@pytest.mark.long
def test_get_prints_as_consume_does(bootstrap: str, name: str, capfd) -> None:
    penstock = Commands(capfd, bootstrap)
    with blocking.KeyedTopic(bootstrap, name) as topic:
        *_, last = topic.append(b"k\xff", [b"one", None, b"three"], expected_offset=None)
    key = ("6bff", "--key-encoding", "hex")
    assert penstock.text("get", name, *key) == "three\n"
    for form in ("jsonl", "csv"):
        consumed = penstock.text("consume", name, "--exit-at-end", "--format", form)
        assert penstock.text("get", name, os.fsdecode(b"k\xff"), "--history", "--format", form) == consumed
    assert penstock.text("get", name, *key, "--history", "--offset", last.offset - 1) == "null\nthree\n"
    elsewhere = (last.partition + 1) % PARTITIONS
    for absent in (["other"], [*key, "--partition", elsewhere], [*key, "--history", "--offset", last.offset + 1]):
        assert penstock.run("get", name, *absent, "--format", "csv", code=12).out == ""
    assert "with --history only" in penstock.refusal("get", name, "a", "--offset", 1, code=2)
    assert "it is not hex" in penstock.refusal("get", name, "x", "--key-encoding", "hex", code=2)


@pytest.mark.long
def test_get_encodes_the_key_with_its_only_schema(bootstrap: str, name: str, capfd) -> None:
    penstock = Commands(capfd, bootstrap)
    with blocking.KeyedTopic(bootstrap, name, key_schema=Customer, value_schema=Address) as topic:
        topic.append(Customer(1), [Address("Bern")], expected_offset=None)
    found = penstock("get", name, '{ "number": 1 }', "--decode")
    assert (found["key"], found["value"]) == ({"number": 1}, {"city": "Bern"})
    assert "does not fit its schema" in penstock.refusal("get", name, "{}", code=2)
    penstock.run("get", name, '{"number": 1}', "--no-encode", code=12)
    with blocking.Admin(bootstrap) as admin:
        admin.register_schema(f"{name}-key", LATER_CUSTOMER)
    assert "have 2 schemas" in penstock.refusal("get", name, '{"number": 1}')


@pytest.mark.long
def test_get_says_how_to_turn_the_index_on(bootstrap: str, capfd) -> None:
    penstock = Commands(capfd, bootstrap)
    penstock.run("topic", "create", "plain")
    remedy = penstock.refusal("get", "plain", "a").partition(": penstock ")[2]
    penstock.run(*remedy.split())
    penstock.run("get", "plain", "a", code=12)
