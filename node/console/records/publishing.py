"""The calls of the web console that turn what somebody has typed into a record. They write nothing."""

import contextlib
import secrets

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.records.process import RecordProcess
from penstock.node.console.records.typed import bytes_of, hex_of
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.requests.locator import PartitionLocator, partition_of_topic
from penstock.node.requests.validation import FRAME_BYTES, schema_problem
from penstock.node.schemas.authorization import readable
from penstock.node.schemas.registrar import SchemaRegistrar
from penstock.node.services.records.keyless import KeylessTurns
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.schemas import SubjectVersionInfo
from penstock.v1 import producer_service_pb2 as producer
from penstock.v1 import record_pb2

_ANEW = "“Publish” above the list encodes with the latest schema of the topic"
_OR_PLAIN = "or choose “Do not encode” if the topic has mixed records"


class ConsolePublishingService:
    """The handlers of the console's calls that prepare a record."""

    def __init__(self, locator: PartitionLocator, registrar: SchemaRegistrar, process: RecordProcess) -> None:
        self._locator, self._registrar, self._process = locator, registrar, process

    async def DescribeTopicSchemas(  # noqa: N802
        self, request: pb.DescribeTopicSchemasRequest, context: Context
    ) -> pb.DescribeTopicSchemasResponse:
        """Name the latest schemas of a topic's keys and values."""
        del context
        topic = self._locator.topic_named(request.topic).name
        return pb.DescribeTopicSchemasResponse(key=self._name(f"{topic}-key"), value=self._name(f"{topic}-value"))

    async def PrepareRecord(self, request: pb.PrepareRecordRequest, context: Context) -> pb.PrepareRecordResponse:  # noqa: N802
        """Return the record with its partition, so that sending it again means the same."""
        del context
        topic = self._locator.topic_named(request.topic)
        with contextlib.suppress(PenstockError):  # without a controller, no schema has just been registered
            await self._registrar.catch_up()
        key = await self._encoded(request, "key", request.key) if request.HasField("key") else None
        value = await self._encoded(request, "value", request.value) if request.HasField("value") else None
        record = producer.PublishRecord(key=key, value=value, headers=map(_header, request.headers))
        if request.HasField("partition"):
            partition = partition_of_topic(topic, request.partition).partition
        elif key is None:
            partition = KeylessTurns(topic, self._locator.image, secrets.randbits(32)).turn(0, 0.0, None)
        else:
            partition = partition_of(key, len(topic.partitions))
        return pb.PrepareRecordResponse(record=record, partition=partition)

    async def _encoded(self, request: pb.PrepareRecordRequest, part: str, typed: pb.TypedData) -> bytes:
        """Encode text with the topic's schema, if it has one. Bytes must be encoded already."""
        subject = f"{request.topic}-{part}"
        latest = None if request.is_plain else self._latest(subject)
        if latest is None:
            return _bytes(typed, part.title())
        data = typed.data if typed.HasField("data") else hex_of(typed.text, part.title())
        encoded = typed.original if data is None and typed.original else data
        if encoded is not None and (problem := schema_problem(encoded, subject, self._registrar.registry)):
            advice = _ANEW if data is None else f"type JSON, {_OR_PLAIN}"
            text = f"the {part} {problem}, so consumers would stop at it: {advice}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        if data is not None:
            return data
        if not readable(PERMISSIONS.get(), subject):
            text = f"the {part} needs a schema, and you may not READ subject {subject!r}: ask for that, {_OR_PLAIN}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        schema_id = int.from_bytes(typed.original[:FRAME_BYTES]) if typed.original else latest.schema_id
        task = pb.EncodeTask(schema_id=schema_id, is_key=part == "key", text=typed.text, original=typed.original)
        try:
            return await self._process.for_call().encode(task)
        except PenstockError as error:
            if schema_id == latest.schema_id or error.reason is not Reason.INVALID_ARGUMENT:
                raise
            raise PenstockError(error.reason, f"{error.message}. An edit keeps the record's schema; {_ANEW}") from error

    def _latest(self, subject: str) -> SubjectVersionInfo | None:
        found = self._registrar.registry.subjects.get(subject)
        return found.live[-1] if found is not None and found.live else None

    def _name(self, subject: str) -> str:
        latest = self._latest(subject)
        if latest is None:
            return ""
        return f"{subject} version {latest.version}" if readable(PERMISSIONS.get(), subject) else subject


def _bytes(typed: pb.TypedData, field: str) -> bytes:
    return typed.data if typed.HasField("data") else bytes_of(typed.text, field)


def _header(typed: pb.TypedHeader) -> record_pb2.Header:
    try:
        name = _bytes(typed.key, "Header").decode()
    except UnicodeDecodeError:
        raise PenstockError(Reason.INVALID_ARGUMENT, "the name of a header must be UTF-8") from None
    return record_pb2.Header(key=name, value=_bytes(typed.value, "Header") if typed.HasField("value") else None)
