"""Producers and consumers with schemas, on a real node."""

import asyncio
import json
import re
from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, make_dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from penstock.client import (
    Admin,
    BufferFullError,
    Consumer,
    DeadLetter,
    IncompatibleSchemaError,
    InvalidRequestError,
    NewRecord,
    Producer,
    Schema,
    Skip,
    TopicPartition,
    UndecodableRecordError,
    UnknownSchemaError,
    UnknownTopicError,
    blocking,
)
from penstock.client.local.cluster import DevCluster
from penstock.v1.topic_service_pb2 import CreateTopicRequest
from tests.commands import Result, run_command, run_process_async

WAIT_S = 60.0


@dataclass
class Order:
    number: int
    item: str = "apple"


@pytest.fixture(scope="module")
def bootstrap(start_cluster: Callable[..., DevCluster]) -> str:
    return start_cluster(1).bootstrap


@pytest.fixture
def topic(bootstrap: str, request: pytest.FixtureRequest) -> str:
    """A topic with two partitions for each test."""
    name = "".join(letter if letter.isalnum() else "-" for letter in request.node.name)
    with blocking.Admin(bootstrap) as admin:
        admin.create_topic(name, 2)
    return name


async def read(consumer: Consumer[Any, Any], count: int) -> list[Any]:
    """Read so many records."""
    found: list[Any] = []
    async with asyncio.timeout(WAIT_S):
        while len(found) < count:
            found += await consumer.poll()
    return found


async def test_objects_go_in_and_come_out(bootstrap: str, topic: str) -> None:
    async with Producer(bootstrap, value_schema=Order, key_schema=str) as producer:
        for number in range(100):
            await producer.send(topic, Order(number), key=f"k{number}")
        await producer.append(topic, 0, [NewRecord(Order(100), "k")])
        await producer.send_and_wait(topic, None, key="k")
    async with Consumer(bootstrap, topics=topic, value_schema=Order, key_schema=str) as consumer:
        found = await read(consumer, 102)
    assert {record.key: record.value for record in found if record.key != "k"} == {
        f"k{n}": Order(n) for n in range(100)
    }
    assert Order(100) in [record.value for record in found if record.key == "k"]
    async with Admin(bootstrap) as admin:
        assert [one.subject for one in (await admin.list_subjects(topic)).subjects] == [
            f"{topic}-key",
            f"{topic}-value",
        ]


async def test_many_first_records_make_one_call(bootstrap: str, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async with Producer(bootstrap, value_schema=Order) as producer:
        registry = producer._writing._registry  # type: ignore[union-attr]
        assert registry is not None
        calls = []
        asked = registry.id_of

        async def id_of(*arguments: Any, **named: Any) -> int:
            calls.append(arguments)
            return await asked(*arguments, **named)

        monkeypatch.setattr(registry, "id_of", id_of)
        futures = await asyncio.gather(*(producer.send(topic, Order(number)) for number in range(50)))
        await asyncio.gather(*futures)
    assert len(calls) == 1


async def test_send_nowait_waits_for_the_schema_as_for_memory(bootstrap: str, topic: str) -> None:
    async with Producer(bootstrap, value_schema=Order) as producer:
        with pytest.raises(BufferFullError, match="are being registered"):
            producer.send_nowait(topic, Order(1))
        await producer.wait_for_room()
        producer.send_nowait(topic, Order(1))
        assert producer.send_many_nowait(topic, [Order(2), Order(3)]) == 2
        await producer.flush()
    async with Consumer(bootstrap, topics=topic, value_schema=Order) as consumer:
        assert sorted(record.value.number for record in await read(consumer, 3)) == [1, 2, 3]


async def test_an_incompatible_class_is_refused_with_field_and_rule(bootstrap: str, topic: str) -> None:
    other = make_dataclass("Order", [("number", int), ("total", float)])
    async with Producer(bootstrap, value_schema=Order) as producer:
        await producer.send_and_wait(topic, Order(1))
    async with Producer(bootstrap, value_schema=other) as producer:
        for _ in range(2):
            with pytest.raises(IncompatibleSchemaError, match=r"version 1: total: .*field_without_default"):
                await producer.send(topic, other(1, 2.0))


async def test_a_schema_can_be_looked_up_only(bootstrap: str, topic: str) -> None:
    async with Producer(bootstrap, value_schema=Schema(Order, register=False)) as producer:
        with pytest.raises(UnknownSchemaError, match="Register it first"):
            await producer.send(topic, Order(1))
    async with Admin(bootstrap) as admin:
        await admin.register_schema(f"{topic}-value", Order)
    async with Producer(bootstrap, value_schema=Schema(Order, register=False)) as producer:
        await producer.send_and_wait(topic, Order(1))


async def test_nothing_is_registered_for_a_topic_that_does_not_exist(bootstrap: str) -> None:
    async with Producer(bootstrap, value_schema=Order) as producer:
        with pytest.raises(UnknownTopicError):
            await producer.send("missing", Order(1))
    async with Admin(bootstrap) as admin:
        assert not (await admin.list_subjects("missing")).subjects


async def test_old_and_new_versions_understand_each_other(bootstrap: str, topic: str) -> None:
    new = make_dataclass("Order", [("number", int), ("item", str, "apple"), ("paid", bool, False)])
    async with Producer(bootstrap, value_schema=Order) as producer:
        await producer.send_and_wait(topic, Order(1, "pear"), partition=0)
    async with Producer(bootstrap, value_schema=new) as producer:
        await producer.send_and_wait(topic, new(2, "plum", paid=True), partition=0)
    async with Consumer(bootstrap, topics=topic, value_schema=new) as consumer:
        assert [record.value for record in await read(consumer, 2)] == [new(1, "pear"), new(2, "plum", paid=True)]
    async with Consumer(bootstrap, topics=topic, value_schema=Order) as consumer:
        assert [record.value for record in await read(consumer, 2)] == [Order(1, "pear"), Order(2, "plum")]


async def test_messages_of_protobuf(bootstrap: str, topic: str) -> None:
    message = CreateTopicRequest(name="x", partitions=3)
    async with Producer(bootstrap, value_schema=CreateTopicRequest) as producer:
        await producer.send_and_wait(topic, message)
    async with Consumer(bootstrap, topics=topic, value_schema=CreateTopicRequest) as consumer:
        assert (await read(consumer, 1))[0].value == message
    async with Consumer(bootstrap, topics=topic, value_schema=Schema.as_written()) as consumer:
        assert str((await read(consumer, 1))[0].value) == str(message)


# -- records that do not fit


def value_of(error: UndecodableRecordError) -> bytes | None:
    return None if error.record is None else error.record.value


async def mixed(bootstrap: str, topic: str) -> None:
    """Write one record with a schema, one without, one with an unknown id, and another with a schema."""
    async with Producer(bootstrap, value_schema=Order) as objects, Producer(bootstrap) as plain:
        await objects.send_and_wait(topic, Order(0), partition=0)
        await plain.send_and_wait(topic, b"plain", partition=0)
        await plain.send_and_wait(topic, b"\0\0\1\0\0...", partition=0)
        await objects.send_and_wait(topic, Order(3), partition=0)


@pytest.mark.parametrize("group", [None, "billing"])
async def test_a_record_that_does_not_fit_is_an_error_once(bootstrap: str, topic: str, group: str | None) -> None:
    await mixed(bootstrap, topic)
    found: list[Any] = []
    errors: list[UndecodableRecordError] = []
    async with Consumer(bootstrap, topics=topic, group=group, value_schema=Order) as consumer, asyncio.timeout(WAIT_S):
        while len(found) < 4:
            try:
                async for record in consumer:
                    found.append(record.value)
                    if len(found) == 4:
                        break
            except UndecodableRecordError as error:
                errors.append(error)
                found.append(value_of(error))
    assert [error.metadata["offset"] for error in errors] == ["1", "2"]
    assert f"{topic}-0 offset 1 " in errors[0].message
    assert found == [Order(0), b"plain", b"\0\0\1\0\0...", Order(3)]


async def test_such_records_can_be_skipped_or_taken_as_they_are(bootstrap: str, topic: str) -> None:
    await mixed(bootstrap, topic)
    async with Consumer(bootstrap, topics=topic, value_schema=Order, on_undecodable="skip") as consumer:
        assert [record.value for record in await read(consumer, 2)] == [Order(0), Order(3)]
        assert consumer.position(TopicPartition(topic, 0)) == 4
    async with Consumer(bootstrap, topics=topic, value_schema=Order, on_undecodable="raw") as consumer:
        values = [record.value for record in await read(consumer, 4)]
    assert values == [Order(0), b"plain", b"\0\0\1\0\0...", Order(3)]


@pytest.mark.parametrize("options", [{"value_schema": Schema.as_written()}, {"on_undecodable": "raw"}])
async def test_why_records_stay_bytes_is_told_once_for_each_schema(
    bootstrap: str, topic: str, options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    await mixed(bootstrap, topic)
    async with Consumer(bootstrap, topics=topic) as consumer:
        head = (await read(consumer, 1))[0].value[:5]
    async with Producer(bootstrap) as plain:
        for value in (b"plain", b"\0\0\1\0\0...", head, head):
            await plain.send_and_wait(topic, value, key=b"usual", partition=0)
    keys = {"key_schema": options.get("value_schema")}
    async with Consumer(bootstrap, topics=topic, **{"value_schema": Order} | options | keys) as consumer:
        assert (await read(consumer, 8))[-1].value == head
    told = [text for text in caplog.messages if "stays bytes" in text]
    assert [text.partition(" stays")[0] for text in told] == [
        "a value without a schema",
        "a value of schema 65536",
        f"a value of schema {int.from_bytes(head)}",
    ]
    assert "does not begin with a 0 byte" in told[0]


async def test_what_was_committed_is_not_read_again_after_an_error(bootstrap: str, topic: str) -> None:
    await mixed(bootstrap, topic)
    options: dict[str, Any] = {"topics": topic, "group": "once", "value_schema": Order}
    async with Consumer(bootstrap, **options) as consumer:
        assert [record.value for record in await read(consumer, 1)] == [Order(0)]
        with pytest.raises(UndecodableRecordError):
            await read(consumer, 1)
    async with Consumer(bootstrap, **options) as consumer:  # the application ended with the error: it comes again
        with pytest.raises(UndecodableRecordError, match="offset 1 "):
            await read(consumer, 1)
        await consumer.commit()
    async with Consumer(bootstrap, **options) as consumer:
        with pytest.raises(UndecodableRecordError, match="offset 2 "):
            await read(consumer, 1)


async def test_process_treats_them_like_records_that_cannot_be_parsed(bootstrap: str, topic: str) -> None:
    await mixed(bootstrap, topic)
    letters = f"{topic}-letters"
    async with Admin(bootstrap) as admin:
        await admin.create_topic(letters)
    shared = Producer(bootstrap, value_schema={topic: Order})
    for policy, expected in ((Skip(), 0), (DeadLetter(letters), 2), (DeadLetter(letters, shared), 2)):
        seen: list[Order] = []
        async with (
            Consumer(bootstrap, topics=topic, value_schema={topic: Order}) as consumer,
            shared if getattr(policy, "producer", None) else nullcontext(),
            asyncio.timeout(WAIT_S),
        ):

            async def handle(record: Any) -> None:
                seen.append(record.value)  # noqa: B023 - called in this round
                if record.offset == 3:
                    consumer.stop()

            told = await consumer.process(handle, on_failure=policy, concurrency=1)
            assert (told.skipped, told.dead_lettered) == (2 - expected, expected)
        assert seen == [Order(0), Order(3)]
    async with Consumer(bootstrap, topics=letters) as consumer:
        assert [record.value for record in await read(consumer, 4)] == [b"plain", b"\0\0\1\0\0..."] * 2
        producer = Producer(bootstrap, value_schema=Order)
        with pytest.raises(InvalidRequestError, match="letters are the bytes of records"):
            await consumer.process(print, on_failure=DeadLetter(letters, producer))


async def test_polls_of_batches_give_out_bytes(bootstrap: str, topic: str) -> None:
    await mixed(bootstrap, topic)
    async with Consumer(bootstrap, topics=topic, value_schema=Order) as consumer, asyncio.timeout(WAIT_S):
        first = (await read(consumer, 1))[0]
        values: list[bytes] = []
        while len(values) < 3:
            values += [record.value for batch in await consumer.poll_batches() for record in batch.records]
    assert first.value == Order(0)
    assert values[:2] == [b"plain", b"\0\0\1\0\0..."]


# -- without asyncio


def test_the_blocking_clients_have_the_same(bootstrap: str, topic: str) -> None:
    order = Order(0)
    with blocking.Producer(bootstrap, value_schema=Order) as producer:
        assert producer.send_and_wait(topic, order, partition=0).offset == 0
        for order.number in range(1, 1000):  # an object may be changed once it was sent
            producer.send(topic, order, partition=0)
        producer.flush()  # append does not wait for them
        assert producer.append(topic, 0, [NewRecord(Order(1000))])[0].offset == 1000
        with pytest.raises(InvalidRequestError, match=r"Order\.number is 'x', not long"):
            producer.send(topic, Order("x"))  # type: ignore[arg-type]
    for group in (None, "blocking"):
        with blocking.Consumer(bootstrap, topics=topic, group=group, value_schema=Order) as consumer:
            for number, record in enumerate(consumer):
                assert record.value == Order(number)
                if number == 1000:
                    break


def test_a_blocking_producer_waits_for_schemas_as_for_memory(bootstrap: str, topic: str) -> None:
    with blocking.Producer(bootstrap, value_schema=Order) as producer:
        with pytest.raises(BufferFullError):
            producer.send_nowait(topic, Order(1))
        producer.wait_for_room()
        producer.send_nowait(topic, Order(1))
    with blocking.Producer(bootstrap, value_schema=Order) as producer, pytest.raises(UnknownTopicError):
        producer.send_and_wait("missing", Order(1))


@pytest.mark.parametrize("group", [None, "blocking"])
def test_a_blocking_consumer_goes_on_after_an_error(bootstrap: str, topic: str, group: str | None) -> None:
    asyncio.run(mixed(bootstrap, topic))
    found: list[Any] = []
    with blocking.Consumer(bootstrap, topics=topic, group=group, value_schema=Order) as consumer:
        while len(found) < 4:
            try:
                found += [record.value for record in consumer.poll(timeout=WAIT_S)]
            except UndecodableRecordError as error:
                found.append(value_of(error))
    assert found == [Order(0), b"plain", b"\0\0\1\0\0...", Order(3)]


async def test_objects_in_transactions(bootstrap: str, topic: str) -> None:
    name = {"transactional_id": topic}
    async with Producer(bootstrap, **name, value_schema=Order) as producer, producer.transaction() as tx:
        await tx.send(topic, Order(1), partition=0)
    with blocking.Producer(bootstrap, **name, value_schema=Order) as blocked, blocked.transaction() as other:
        other.send(topic, Order(2), partition=0)
    async with Consumer(bootstrap, topics=topic, isolation="read_committed", value_schema=Order) as consumer:
        assert [record.value for record in await read(consumer, 2)] == [Order(1), Order(2)]


# -- a schema for each topic


@dataclass
class Total:
    number: int


@pytest.fixture
def three(bootstrap: str, topic: str) -> tuple[list[str], dict[str, Any]]:
    """Three topics, and the schemas of a client: orders with keys of bytes, totals with keys of text, and bytes."""
    names = [topic, f"{topic}-totals", f"{topic}-plain"]
    with blocking.Admin(bootstrap) as admin:
        for name in names[1:]:
            admin.create_topic(name)
    values = {names[0]: Order, names[1]: Schema(Total, format="json")}
    return names, {"value_schema": values, "key_schema": {names[1]: str}}


SENT = [(b"a", Order(1)), ("b", Total(2)), (b"c", b"\0\0\0\0\1 looks framed")]
"""A key and a value for each of the three topics."""


def by_topic(names: list[str], records: list[Any]) -> list[Any]:
    return [(one.key, one.value) for name in names for one in records if one.topic == name]


async def test_one_transaction_writes_each_topic_with_its_schema(bootstrap: str, topic: str, three: Any) -> None:
    names, schemas = three
    async with Producer(bootstrap, transactional_id=topic, **schemas) as producer, producer.transaction() as tx:
        tx.send_nowait(names[2], SENT[2][1], key=SENT[2][0])  # bytes wait for no registration
        for name, (key, value) in zip(names[:2], SENT, strict=False):
            await tx.send(name, value, key=key)
        with pytest.raises(InvalidRequestError, match=r"Total\(number=2\) is no Order"):
            await tx.send(names[0], Total(2))
        with pytest.raises(TypeError, match="bytes"):
            await tx.send(names[2], Order(1))
    for kind in ({}, {"group": topic}, {"queue": f"{topic}-jobs"}):
        async with Consumer(bootstrap, topics=names, **kind, **schemas) as consumer:
            assert by_topic(names, await read(consumer, 3)) == SENT
    async with Admin(bootstrap) as admin:
        subjects = {one.subject for one in (await admin.list_subjects(topic)).subjects}
    assert subjects == {f"{names[0]}-value", f"{names[1]}-key", f"{names[1]}-value"}


def test_the_blocking_clients_take_a_schema_for_each_topic(bootstrap: str, topic: str, three: Any) -> None:
    names, schemas = three
    with blocking.Producer(bootstrap, **schemas) as producer:
        for name, (key, value) in zip(names, SENT, strict=True):
            producer.append(name, 0, [NewRecord(value, key)])
            producer.send_and_wait(name, value, key=key)
    with blocking.Producer(bootstrap, transactional_id=topic, **schemas) as producer, producer.transaction() as tx:
        for name, (key, value) in zip(names, SENT, strict=True):
            tx.send(name, value, key=key)
    seen: list[Any] = []
    with blocking.Consumer(bootstrap, topics=names, group=topic, **schemas) as consumer:

        def handle(record: Any) -> None:
            seen.append(record)
            if len(seen) == 9:
                consumer.stop()

        consumer.process(handle, concurrency=1)
    assert by_topic(names, seen) == [one for one in SENT for _ in range(3)]


async def test_the_keys_of_a_compacted_topic_change_their_schema_only_on_request(bootstrap: str, topic: str) -> None:
    name, later = f"{topic}-state", make_dataclass("Total", [("number", int), ("region", str, "eu")])
    async with Admin(bootstrap) as admin:
        await admin.create_topic(name, config={"cleanup_policy": "compact"})
        for _ in range(2):
            async with Producer(bootstrap, key_schema=Total) as producer:
                await producer.send_and_wait(name, b"old", key=Total(1))
        async with Producer(bootstrap, key_schema=later) as producer:
            with pytest.raises(IncompatibleSchemaError, match="neither replace nor delete its older records"):
                await producer.send(name, None, key=later(1))
        await admin.register_schema(f"{name}-key", later)
    async with Producer(bootstrap, key_schema=later) as producer:
        assert (await producer.send_and_wait(name, b"new", key=later(1))).offset == 2


# -- the command line


SCHEMA = {"type": "record", "name": "Order", "fields": [{"name": "number", "type": "long"}]}


def changed(**added: Any) -> dict[str, Any]:
    return {**SCHEMA, "fields": [*SCHEMA["fields"], added]}


@pytest.fixture
def penstock(
    bootstrap: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> Callable[..., Result]:
    """Runs `penstock schema`."""
    monkeypatch.setenv("PENSTOCK_BOOTSTRAP", bootstrap)
    monkeypatch.chdir(tmp_path)
    return partial(run_command, capsys, "schema", code=None)


def test_a_file_is_checked_and_registered(penstock: Any, topic: str) -> None:
    Path("order.avsc").write_bytes(b"\xef\xbb\xbf" + json.dumps(SCHEMA, indent=1).replace("\n", "\r\n").encode())
    assert penstock("check", "order.avsc", "-s", topic)[1].startswith(f"order.avsc fits {topic} (which has no versions")
    assert penstock("register", "order.avsc", "-s", topic)[:2] == (
        0,
        penstock("register", "order.avsc", "-s", topic)[1],
    )
    assert penstock("check", "order.avsc", "-s", topic) == (0, f"order.avsc fits {topic} (BACKWARD_TRANSITIVE)\n", "")
    Path("new.avsc").write_text(json.dumps(changed(name="total", type="double")))
    code, out, err = penstock("check", "new.avsc", "-s", topic)
    assert (code, err) == (1, "")
    head, columns, row = out.splitlines()
    assert head == f"new.avsc does not fit {topic} (BACKWARD_TRANSITIVE):"
    assert columns.split() == ["VERSION", "FIELD", "RULE", "WHY"]
    assert row.split()[:3] == ["1", "total", "field_without_default"]
    code, out, err = penstock("register", "new.avsc", "-s", topic, "--format", "json")
    assert (code, json.loads(out)["error"]["reason"], err) == (1, "INCOMPATIBLE_SCHEMA", "")
    problems = json.loads(penstock("check", "new.avsc", "-s", topic, "--format", "json")[1])["problems"]
    assert [(one["version"], one["path"], one["rule"]) for one in problems] == [(1, "total", "field_without_default")]
    assert penstock("set-compatibility", "forward", "-s", topic)[:2] == (0, f"{topic}: forward\n")
    assert penstock("check", "new.avsc", "-s", topic)[0] == 0
    assert json.loads(penstock("show", topic)[1])["name"] == "Order"


def test_proto_files_are_registered_with_their_imports(penstock: Any, topic: str) -> None:
    Path("city.proto").write_text('syntax = "proto3"; message City { string name = 1; }')
    Path("user.proto").write_text('syntax = "proto3";\nimport "city.proto";\nmessage User { City home = 1; }\n')
    assert penstock("register", "city.proto", "-s", f"{topic}-city")[0] == 0
    code, _, err = penstock("register", "user.proto", "-s", topic)
    assert (code, "city.proto" in err) == (1, True)
    assert penstock("register", "user.proto", "-s", topic, "--reference", f"city.proto={topic}-city:1")[0] == 0
    assert "message User {" in penstock("show", topic)[1]


def test_subjects_are_listed_and_deleted(penstock: Any, topic: str) -> None:
    Path("order.avsc").write_text(json.dumps(SCHEMA))
    penstock("register", "order.avsc", "-s", topic)
    code, out, _ = penstock("list", topic, "--format", "tsv")
    assert (code, out.splitlines()[1].split("\t")[:3]) == (0, [topic, "1", "1"])
    assert penstock("delete", topic)[0] == 2  # there is no terminal to ask on
    assert penstock("delete", topic, "--yes")[:2] == (0, f"{topic}: deleted version 1\n")
    assert penstock("show", topic)[0] == 1
    assert penstock("list", topic, "--deleted", "--format", "tsv")[1].count("\n") == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("check", "missing.avsc", "-s", "a"), "missing.avsc: No such file"),
        (("check", "latin.avsc", "-s", "a"), "0xe9 in line 1, as in Latin-1"),
        (("check", "latin.txt", "-s", "a"), "name its type"),
        (("check", "good.avsc", "-s", "a", "--reference", "x"), "is not NAME=SUBJECT:VERSION"),
        (("show",), "name a subject"),
        (("set-compatibility", "full"), "give --subject, or --default"),
    ],
)
def test_wrong_usage_says_what_to_do(penstock: Any, arguments: tuple[str, ...], message: str) -> None:
    Path("latin.avsc").write_bytes(b'{"doc": "caf\xe9"}')
    Path("good.avsc").write_text("{}")
    code, out, err = penstock(*arguments)
    assert (code, out) == (2, "")
    assert message in " ".join(err.split())


async def test_consume_shows_records_as_json(bootstrap: str, topic: str) -> None:
    await mixed(bootstrap, topic)

    async def consumed(*options: str) -> list[str]:
        arguments = ["consume", topic, "-b", bootstrap, "--from-beginning", "--exit-at-end", "--decode", *options]
        return (await run_process_async(*arguments, code=None, text=False)).out.decode(errors="replace").splitlines()

    assert await consumed() == [
        '{"number": 0, "item": "apple"}',
        "plain",
        "\0\0\1\0\0...",
        '{"number": 3, "item": "apple"}',
    ]
    assert json.loads((await consumed("--format", "json"))[0])["value"] == {"number": 0, "item": "apple"}


# -- the guide

GUIDE = (Path(__file__).parents[3] / "docs" / "schemas.md").read_text()
EXAMPLES = re.findall(r"^```python\n(.*?)^```$", GUIDE, re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize("number", range(len(EXAMPLES)))
def test_an_example_of_the_guide_runs(bootstrap: str, number: int, capsys: pytest.CaptureFixture[str]) -> None:
    with blocking.Admin(bootstrap) as admin:
        known = {topic.name for topic in admin.list_topics()}
        for name in {"orders", "invoices", "totals"} - known:
            admin.create_topic(name)
    names: dict[str, Any] = {"BOOTSTRAP": bootstrap, "__name__": "__main__"}
    exec(compile(EXAMPLES[number], f"example {number}", "exec"), names)
    asyncio.run(names["main"]())
    assert capsys.readouterr().out
