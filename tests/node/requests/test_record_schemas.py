"""Which records a topic takes that asks for schemas, from both kinds of clients."""

import asyncio

import pytest

from penstock.node.requests.schema_barrier import UnknownSchemaBarrier
from penstock.node.requests.validation import check_records, validate_batch, validate_kafka
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.compression import COMPRESSIONS
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka
from penstock.protocol.reasons import Reason
from penstock.raft.errors import SubmitRefused
from penstock.raft.metadata.image import TopicConfig, TopicInfo
from penstock.raft.metadata.schemas import SchemaInfo, SchemaRegistryImage, SubjectAndVersion
from penstock.v1 import producer_service_pb2

NOW = 1_700_000_000_000
KEY, VALUE, OTHER = b"\0\0\0\0\x01", b"\0\0\0\1\0", b"\0\0\0\0\x03"
"""Ids 1 and 256 are of the topic, 3 is not."""
SCHEMAS = SchemaRegistryImage(
    schemas={
        id_: SchemaInfo(id_, 1, b"", b"", b"", places=tuple(SubjectAndVersion(subject, 1) for subject in subjects))
        for id_, subjects in ((1, ["x", "t-key"]), (256, ["t-value"]), (3, ["t", "u-value"]))
    }
)
BOTH = TopicConfig(key_schema_validation=True, value_schema_validation=True)


def by_batch(topic, records):
    validate_batch(
        build([NewRecord(*record, NOW) for record in records]).SerializeToString(), topic, NOW, lambda: SCHEMAS
    )


def by_kafka(topic, records):
    batch = build([NewRecord(*record, NOW) for record in records], COMPRESSIONS["gzip"])
    payload = to_kafka(batch.SerializeToString(), len(records) - 1).run()
    validate_kafka(kafka_prefix(0, -1, len(payload)) + payload, topic, NOW, lambda: SCHEMAS)


def by_publish(topic, records):
    published = [producer_service_pb2.PublishRecord(key=key, value=value) for key, value in records]
    check_records(topic, published, lambda: NOW, lambda: SCHEMAS)


def refusal(send, *records, config=BOTH):
    try:
        send(TopicInfo(b"t" * 16, "t", config, ()), [(KEY + b"k", VALUE + b"v"), *records])
    except PenstockError as error:
        return error if error.reason is Reason.SCHEMA_MISMATCH else None
    return None


@pytest.mark.parametrize("send", [by_batch, by_kafka, by_publish])
def test_records_need_a_schema_of_their_subject(send):
    assert refusal(send, (KEY, VALUE), (None, VALUE), (KEY, None), (None, None)) is None
    unknown = refusal(send, (KEY, VALUE), (KEY, b"\0\0\0\0\x09v"))
    assert unknown.metadata == {"topic": "t", "record": "2", "subject": "t-value", "schema_id": "9"}
    assert "the value of record 2 has the schema id 9, which is unknown" in str(unknown)
    assert "not of the subject 't-value'" in str(refusal(send, (KEY, OTHER)))
    assert "the key of record 1 has the schema id 256" in str(refusal(send, (VALUE, VALUE)))
    for unframed in (b"", b"\0\0\0\1", b'{"id": 1}', b"\x01\0\0\1\0"):
        error = refusal(send, (KEY, unframed))
        assert "does not begin with the id of a schema" in str(error)
        assert "schema_id" not in error.metadata


@pytest.mark.parametrize("send", [by_batch, by_kafka, by_publish])
def test_a_topic_checks_what_it_asks_for(send):
    assert refusal(send, (b"k", b"v"), config=TopicConfig()) is None
    assert refusal(send, (b"k", VALUE), config=TopicConfig(value_schema_validation=True)) is None
    assert refusal(send, (KEY, b"v"), config=TopicConfig(key_schema_validation=True)) is None
    assert refusal(send, (KEY, b"v"), config=TopicConfig(value_schema_validation=True))


async def test_a_schema_is_unknown_only_after_the_latest_metadata():
    begun, go_on = asyncio.Queue(), asyncio.Queue()

    async def barrier(_):
        begun.put_nowait(None)
        return await go_on.get()

    late, unknown = UnknownSchemaBarrier(barrier), refusal(by_batch, (KEY, b"\0\0\0\0\x09v"))
    assert late.answer(unknown).reason is Reason.METADATA_BEHIND
    await begun.get()
    go_on.put_nowait(1)
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    assert late.answer(unknown) is unknown
    assert late.answer(unknown).reason is Reason.METADATA_BEHIND  # a later batch: the schema may be there since then
    await begun.get()
    assert late.answer(unknown).reason is Reason.METADATA_BEHIND
    await late.close()


async def test_without_a_controller_a_producer_tries_again():
    async def barrier(_):
        raise SubmitRefused("no leader")

    late, unknown = UnknownSchemaBarrier(barrier), refusal(by_batch, (KEY, b"\0\0\0\0\x09v"))
    for _ in range(3):
        assert late.answer(unknown).reason is Reason.METADATA_BEHIND
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    assert late.answer(refusal(by_batch, (KEY, b"v"))).reason is Reason.SCHEMA_MISMATCH
    await late.catch_up()
    await late.close()
