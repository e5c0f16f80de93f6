"""Checks of records before a leader appends them: size, format, CRC, timestamps, keys and schemas. Pure.

The checks use the topic's current settings and keep no state. They raise PenstockError, always with a definite outcome:
nothing was appended.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager

from google.protobuf.message import DecodeError

from penstock.internal.v1 import columns_pb2
from penstock.internal.v1 import data_pb2 as twin
from penstock.protocol.batch import (
    COMPRESSIONS,
    MAX_EPOCH,
    NO_PRODUCER,
    NO_TIMESTAMP,
    BatchHeader,
    CorruptBatchError,
    InvalidBatchError,
    check_record_batch,
    read,
)
from penstock.protocol.columns import read_keys
from penstock.protocol.compression import decompress
from penstock.protocol.copied_batch import with_request_stamp
from penstock.protocol.errors import PenstockError
from penstock.protocol.kafka_batch import (
    HEADER_BYTES,
    PREFIX_BYTES,
    has_append_time,
    header_of_kafka,
    is_compressed,
    parse_kafka,
    with_append_time,
    without_ignored_fields,
)
from penstock.protocol.kafka_records import decode_records, first_keyless
from penstock.protocol.kafka_survey import ANY_HEADERS, renumbered, survey_records, with_largest_time
from penstock.protocol.limits import MAX_BATCH_BYTES, MAX_BATCH_RECORDS, MAX_COMPACTED_RECORDS_SIZE, MAX_RECORDS_SIZE
from penstock.protocol.payload import check_payload, kafka_data, record_set_data
from penstock.protocol.reasons import Reason
from penstock.protocol.tuples import new
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC, MetadataImage, TopicInfo
from penstock.raft.metadata.mirrors import describe_mirror
from penstock.raft.metadata.schemas import EMPTY_REGISTRY, SchemaRegistryImage
from penstock.storage.types import LogBatch
from penstock.v1 import common_pb2, producer_service_pb2, record_pb2
from penstock.v1 import common_pb2 as common

# ---- Checks that the records of a topic are written with schemas of its subjects, if the topic asks for it.
#
# Such a key or value begins with a zero byte and the id of its schema: 32 bits, big-endian. The subjects of a topic
# are `<topic>-key` and `<topic>-value`. Absent keys and values pass.

FRAME_BYTES = 5

type Column = Sequence[bytes | None]


def check_batch_schemas(
    topic: TopicInfo, header: BatchHeader, batch: record_pb2.RecordBatch, schemas: SchemaRegistryImage
) -> None:
    """Refuse a batch with a record that is not written with a schema of the topic. Raises PenstockError.

    Reads the records as columns, which takes a tenth of the time. They are read one by one only to name a wrong one.
    """
    if header.records_size > MAX_COMPACTED_RECORDS_SIZE:
        text = (
            f"the records have {header.records_size} bytes before compression; the limit of topics that check schemas, "
            f"such as {topic.name!r}, is {MAX_COMPACTED_RECORDS_SIZE}"
        )
        raise PenstockError(Reason.RECORD_TOO_LARGE, text)
    try:
        data = decompress(batch.records, header.compression, header.records_size)
        columns = columns_pb2.RecordSetColumns.FromString(data).records
    except (ValueError, KeyError, DecodeError) as error:
        raise InvalidBatchError(f"the records cannot be read: {error}") from error
    if _has_wrong(topic, columns.key, columns.value, schemas):
        records = list(read(batch))
        keys = [record.key if record.HasField("key") else None for record in records]
        values = [record.value if record.HasField("value") else None for record in records]
        _refuse_wrong(topic, keys, values, schemas)


def check_kafka_batch_schemas(topic: TopicInfo, header: BatchHeader, data: bytes, schemas: SchemaRegistryImage) -> None:
    """Refuse the uncompressed records of a Kafka batch as `check_batch_schemas` does."""
    records = decode_records(data, header.record_count)
    if _has_wrong(topic, records.keys, records.values, schemas):
        _refuse_wrong(topic, records.keys, records.values, schemas)


def check_published_schemas(
    topic: TopicInfo, records: Sequence[producer_service_pb2.PublishRecord], schemas: SchemaRegistryImage
) -> None:
    """Refuse the records of a Publish as `check_batch_schemas` does."""
    keys = [record.key if record.HasField("key") else None for record in records]
    values = [record.value if record.HasField("value") else None for record in records]
    _refuse_wrong(topic, keys, values, schemas)


def _has_wrong(
    topic: TopicInfo, keys: Iterable[bytes | None], values: Iterable[bytes | None], schemas: SchemaRegistryImage
) -> bool:
    """Return whether any record has a wrong schema. Each schema is checked once, not once per record."""
    for part, column in _checked(topic, keys, values):
        frames = {content[:FRAME_BYTES] for content in column if content is not None}
        if any(schema_problem(frame, f"{topic.name}-{part}", schemas) for frame in frames):
            return True
    return False


def _checked(
    topic: TopicInfo, keys: Iterable[bytes | None], values: Iterable[bytes | None]
) -> list[tuple[str, Iterable[bytes | None]]]:
    checked = []
    if topic.config.key_schema_validation:
        checked.append(("key", keys))
    if topic.config.value_schema_validation:
        checked.append(("value", values))
    return checked


def schema_problem(frame: bytes, subject: str, schemas: SchemaRegistryImage) -> str | None:
    """Return why a key or value that begins so is not written with a schema of the subject, or None if it is."""
    if len(frame) < FRAME_BYTES or frame[0]:
        return "does not begin with the id of a schema"
    schema_id = int.from_bytes(frame[1:FRAME_BYTES], "big")
    schema = schemas.schemas.get(schema_id)
    if schema is None:
        return f"has the schema id {schema_id}, which is unknown"
    if not any(version.subject == subject for version in schema.places):
        return f"has the schema id {schema_id}, which is not of the subject {subject!r}"
    return None


def _refuse_wrong(topic: TopicInfo, keys: Column, values: Column, schemas: SchemaRegistryImage) -> None:
    for part, column in _checked(topic, keys, values):
        subject = f"{topic.name}-{part}"
        for index, content in enumerate(column):
            problem = None if content is None else schema_problem(content[:FRAME_BYTES], subject, schemas)
            if content is None or problem is None:
                continue
            details = {"topic": topic.name, "record": str(index), "subject": subject}
            if len(content) >= FRAME_BYTES and not content[0]:
                details["schema_id"] = str(int.from_bytes(content[1:FRAME_BYTES], "big"))
            text = f"the {part} of record {index} {problem}; topic {topic.name!r} takes only schemas of {subject!r}"
            raise PenstockError(Reason.SCHEMA_MISMATCH, text, details)


# ---- Checks of what producers send

RECORDS_IN_LOOP = 10_000
HEADERS_IN_LOOP = 30_000
"""The most records and headers of a Kafka batch that are read on the event loop. Together they take about 15 ms."""
RECORDS_IN_LOOP_BYTES = 256 * 1024
"""The size of a compressed Kafka batch up to which `validate_kafka` is quick."""
UNPACKED_IN_LOOP_BYTES = 4 * RECORDS_IN_LOOP_BYTES
"""The same limit for the size after decompression, and for a batch that is not compressed."""

type Schemas = Callable[[], SchemaRegistryImage]


def no_schemas() -> SchemaRegistryImage:
    """Return an empty registry, with which a topic that checks schemas accepts no record."""
    return EMPTY_REGISTRY


def validate_batch(payload: bytes, topic: TopicInfo, now_ms: int, schemas: Schemas = no_schemas) -> BatchHeader:
    """Check a client's batch and return its header. Covers format, CRC, limits, and what clients must not send.

    `schemas` returns the schema registry. It is called only if the topic validates schemas.
    """
    refuse_producers(topic)
    check_size(topic, len(payload))
    try:  # this is the hot path, and `_named` is slow
        header = check_record_batch(payload)
    except InvalidBatchError as error:
        raise _refused(error) from error
    _check_header(header)
    check_times(topic, header.base_timestamp_ms, header.max_timestamp_ms, now_ms)
    if topic.config.reads_records:
        _check_content(topic, header, record_pb2.RecordBatch.FromString(payload), schemas)
    return header


def validate_kafka(
    batch: bytes | bytearray | memoryview,
    topic: TopicInfo,
    now_ms: int,
    schemas: Schemas = no_schemas,
    *,
    in_loop: bool = False,
) -> tuple[BatchHeader, bytes]:
    """Check a client's whole Kafka batch as `validate_batch` does. Return its header and the payload to be stored.

    It reads the records, and corrects their offsets and the largest timestamp. That takes long for large batches: call
    it in a thread, or with `in_loop` if it `is_quick_to_validate`. It raises INVALID_BATCH if the records exceed
    MAX_RECORDS_SIZE after decompression, MAX_COMPACTED_RECORDS_SIZE if the topic `reads_records`, or with `in_loop` one
    of the loop's limits. The batch must be appended with this `now_ms`, because the payload states it if the topic has
    append times.
    """
    header, payload = _parsed_kafka(batch, topic)
    unpacked_bytes, headers = (UNPACKED_IN_LOOP_BYTES, HEADERS_IN_LOOP) if in_loop else (MAX_RECORDS_SIZE, ANY_HEADERS)
    if in_loop and header.record_count > RECORDS_IN_LOOP:
        raise PenstockError(Reason.INVALID_BATCH, "the batch has too many records for the event loop")
    reads_records = topic.config.reads_records
    if reads_records:
        unpacked_bytes = min(unpacked_bytes, MAX_COMPACTED_RECORDS_SIZE)
    try:  # this is the hot path, and `_named` is slow
        if header.compression == record_pb2.COMPRESSION_NONE and len(payload) <= unpacked_bytes:
            data, start = payload, HEADER_BYTES  # the records are not copied
        else:
            data, start = kafka_data(payload, unpacked_bytes), 0
        smallest_ms, largest_ms, is_numbered = survey_records(header, data, start, headers)
        check_times(topic, smallest_ms, largest_ms, now_ms)
        if not is_numbered:
            payload = renumbered(header, data[start:])
            check_size(topic, PREFIX_BYTES + len(payload))
            data, start = kafka_data(payload, unpacked_bytes), 0
        if reads_records:
            _check_kafka_content(topic, header, data[start:], schemas)
    except InvalidBatchError as error:
        raise _refused(error) from error
    return _timed(topic, header, payload, largest_ms, now_ms)


def is_quick_to_validate(batch: bytes | bytearray | memoryview) -> bool:
    """Whether `validate_kafka` may be tried on the event loop, with `in_loop`."""
    return len(batch) <= RECORDS_IN_LOOP_BYTES or (len(batch) <= UNPACKED_IN_LOOP_BYTES and not is_compressed(batch))


def validate_unread_kafka(
    batch: bytes | bytearray | memoryview, topic: TopicInfo, now_ms: int, believes: Callable[[int], bool]
) -> tuple[BatchHeader, bytes] | None:
    """Do as `validate_kafka` for a compressed batch, quickly at any size. None: call that instead.

    Decompressing the records takes much longer than storing them, so they are not read. The header is believed if
    `believes` says so for a batch of this size, and it gives no reason for doubt.
    """
    if not is_compressed(batch) or topic.config.reads_records or not believes(len(batch)):
        return None
    header, payload = _parsed_kafka(batch, topic)
    if _has_doubtful_times(topic, header, now_ms):
        return None
    check_times(topic, header.base_timestamp_ms, header.max_timestamp_ms, now_ms)
    return _timed(topic, header, payload, header.max_timestamp_ms, now_ms)


def _has_doubtful_times(topic: TopicInfo, header: BatchHeader, now_ms: int) -> bool:
    """Whether only the records can tell their times. The header does not have the smallest one."""
    config = topic.config
    if config.timestamp_type == common.TIMESTAMP_TYPE_APPEND:
        return False
    is_possible = max(0, header.base_timestamp_ms) <= header.max_timestamp_ms <= now_ms + config.timestamp_after_max_ms
    return not is_possible or config.timestamp_before_max_ms is not None


def _parsed_kafka(batch: bytes | bytearray | memoryview, topic: TopicInfo) -> tuple[BatchHeader, bytes]:
    refuse_producers(topic)
    check_size(topic, len(batch))
    try:
        header, payload = parse_kafka(batch)
    except InvalidBatchError:
        with _named():
            header, payload = parse_kafka(without_ignored_fields(batch))
        if has_append_time(batch) and topic.config.timestamp_type == common.TIMESTAMP_TYPE_APPEND:
            text = f"the batch has the attribute of append times, which only topic {topic.name!r} may set"
            raise PenstockError(Reason.INVALID_TIMESTAMP, text) from None
    _check_header(header)
    return header, payload


def _timed(
    topic: TopicInfo, header: BatchHeader, payload: bytes, largest_ms: int, now_ms: int
) -> tuple[BatchHeader, bytes]:
    """Return a Kafka batch with the largest timestamp that the topic's timestamp type gives it."""
    if topic.config.timestamp_type != common.TIMESTAMP_TYPE_APPEND:
        return with_largest_time(header, payload, largest_ms)
    payload = with_append_time(payload, now_ms)
    return header_of_kafka(payload), payload


@contextmanager
def _named() -> Iterator[None]:
    """Turn an InvalidBatchError into a PenstockError with the matching reason."""
    try:
        yield
    except InvalidBatchError as error:
        raise _refused(error) from error


def _refused(error: InvalidBatchError) -> PenstockError:
    is_corrupt = isinstance(error, CorruptBatchError)
    return PenstockError(Reason.CORRUPT_BATCH if is_corrupt else Reason.INVALID_BATCH, str(error))


def _check_header(header: BatchHeader) -> None:
    """Check limits, and what clients must not send."""
    if header.producer_id < NO_PRODUCER:
        raise PenstockError(Reason.INVALID_BATCH, f"producer_id {header.producer_id} is negative")
    if header.control:
        raise PenstockError(Reason.INVALID_BATCH, "control batches can only be written by servers")
    if header.transactional and not (header.producer_id >= 0 and header.producer_epoch < MAX_EPOCH):
        text = f"a transactional batch needs a producer_id, and a producer_epoch below {MAX_EPOCH}"
        raise PenstockError(Reason.INVALID_BATCH, text)
    if header.record_count > MAX_BATCH_RECORDS or header.records_size > MAX_RECORDS_SIZE:
        text = (
            f"the batch has {header.record_count} records in {header.records_size} bytes before compression; "
            f"the limits are {MAX_BATCH_RECORDS} and {MAX_RECORDS_SIZE}"
        )
        raise PenstockError(Reason.RECORD_TOO_LARGE, text)


def check_transactions(image: MetadataImage) -> None:
    """Refuse transactional writes while there are no transaction coordinators that could end them.

    The first InitTransactions creates the coordinators' topic, once all nodes support transactions. This node may learn
    of that topic later than the client does.
    """
    if TRANSACTIONS_TOPIC not in image.topic_ids:
        text = "this node knows of no transactions in the cluster yet: InitTransactions must come first"
        raise PenstockError(Reason.METADATA_BEHIND, text)


def refuse_producers(topic: TopicInfo) -> None:
    """Refuse records for internal topics, and for topics that are restored or mirrored: those take records later."""
    if topic.internal:  # the hot path saves the call
        refuse_internal(topic)
    if topic.config.restoring:
        text = (
            f"topic {topic.name!r} is being restored from backup {topic.config.restoring!r}: wait until it is complete"
        )
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text, {"topic": topic.name})
    if topic.config.mirror:
        text = f"{describe_mirror(topic)}: write there, or make this one writable with `penstock mirror promote`"
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text, {"topic": topic.name})


def refuse_internal(topic: TopicInfo) -> None:
    """Refuse writes of clients to internal topics."""
    if topic.internal:
        text = f"topic {topic.name!r} is internal: clients can read it, but not change it"
        raise PenstockError(Reason.INVALID_ARGUMENT, text, {"topic": topic.name})


def check_size(topic: TopicInfo, batch_bytes: int) -> None:
    """Refuse a batch that is larger than the topic allows."""
    limit = topic.config.max_batch_bytes
    if batch_bytes > limit:
        text = f"the batch has {batch_bytes} bytes, but the limit of topic {topic.name!r} is {limit}"
        raise PenstockError(Reason.RECORD_TOO_LARGE, text, {"max_batch_bytes": str(limit)})


def check_times(topic: TopicInfo, first_ms: int, largest_ms: int, now_ms: int) -> None:
    """Refuse timestamps that are too far from the clock, if producers set them. -1 means none, and is accepted."""
    config = topic.config
    if largest_ms > now_ms + config.timestamp_after_max_ms and config.timestamp_type == common.TIMESTAMP_TYPE_CREATE:
        limit = config.timestamp_after_max_ms
        text = f"the largest timestamp, {largest_ms}, is more than {limit} ms ahead, the limit of topic {topic.name!r}"
        raise PenstockError(Reason.INVALID_TIMESTAMP, text, {"timestamp_after_max_ms": str(limit)})
    if config.timestamp_before_max_ms is not None:
        _check_past(topic, config.timestamp_before_max_ms, first_ms, now_ms)


def _check_past(topic: TopicInfo, limit: int, first_ms: int, now_ms: int) -> None:
    is_too_old = first_ms != NO_TIMESTAMP and first_ms < now_ms - limit
    if is_too_old and topic.config.timestamp_type == common.TIMESTAMP_TYPE_CREATE:
        text = f"the first timestamp, {first_ms}, is more than {limit} ms ago, the limit of topic {topic.name!r}"
        raise PenstockError(Reason.INVALID_TIMESTAMP, text, {"timestamp_before_max_ms": str(limit)})


def check_records(
    topic: TopicInfo,
    records: Sequence[producer_service_pb2.PublishRecord],
    clock_ms: Callable[[], int],
    schemas: Schemas = no_schemas,
) -> None:
    """Check the records of a Publish as `validate_batch` checks a batch: each timestamp, the keys, and the schemas.

    `clock_ms` is called if a record has a timestamp.
    """
    refuse_producers(topic)
    if topic.config.reads_records:
        _check_published_content(topic, records, schemas)
    for record in records:
        if record.HasField("timestamp_ms"):
            _check_published_times(topic, records, clock_ms())
            return


def _check_published_content(
    topic: TopicInfo, records: Sequence[producer_service_pb2.PublishRecord], schemas: Schemas
) -> None:
    if topic.config.compacts:
        for index, record in enumerate(records):
            if not record.HasField("key"):
                raise _keyless(topic, index)
    check_published_schemas(topic, records, schemas())


def _check_published_times(
    topic: TopicInfo, records: Sequence[producer_service_pb2.PublishRecord], now_ms: int
) -> None:
    stamps = [record.timestamp_ms for record in records if record.HasField("timestamp_ms")]
    given = [stamp for stamp in stamps if stamp != NO_TIMESTAMP]
    if given:
        check_times(topic, min(given), max(given), now_ms)
    if len(stamps) < len(records):
        stamps.append(now_ms)
    if max(stamps) - min(stamps) >= 2**63:  # a batch stores their distances, in 64 bits with a sign
        text = f"the timestamps {min(stamps)} and {max(stamps)} are too far apart for one call: send several"
        raise PenstockError(Reason.INVALID_TIMESTAMP, text)


def _check_content(topic: TopicInfo, header: BatchHeader, batch: record_pb2.RecordBatch, schemas: Schemas) -> None:
    if topic.config.compacts or topic.config.key_index:
        _check_keys(topic, header, batch)
    if topic.config.key_schema_validation or topic.config.value_schema_validation:
        with _named():
            check_batch_schemas(topic, header, batch, schemas())


def _check_kafka_content(topic: TopicInfo, header: BatchHeader, data: bytes, schemas: Schemas) -> None:
    """Check keys and schemas of uncompressed records. Raises InvalidBatchError too."""
    if topic.config.compacts and (keyless := first_keyless(data, header.record_count)) is not None:
        raise _keyless(topic, keyless)
    if topic.config.key_schema_validation or topic.config.value_schema_validation:
        check_kafka_batch_schemas(topic, header, data, schemas())


def _check_keys(topic: TopicInfo, header: BatchHeader, batch: record_pb2.RecordBatch) -> None:
    """Refuse a batch if its records do not match the header, or in a compacted topic if one has no key.

    Runs on the event loop, because the batches of a stream are processed in order. Measured cost on one core: 0.04 ms
    for 100 KiB, 4 to 12 ms for 8 MiB of records of 1 KiB to 100 bytes, 100 ms for 500,000 records of one byte, and up
    to 60 ms for the largest batch that may be decompressed.
    """
    if header.records_size > MAX_COMPACTED_RECORDS_SIZE:
        text = (
            f"the records have {header.records_size} bytes before compression; the limit of compacted topics and of "
            f"those with key_index, such as {topic.name!r}, is {MAX_COMPACTED_RECORDS_SIZE}"
        )
        raise PenstockError(Reason.RECORD_TOO_LARGE, text)
    if not (_can_be_indexed(topic, header, batch) if topic.config.key_index else _are_all_keyed(header, batch)):
        _check_each_record(topic, header, batch)


def _can_be_indexed(topic: TopicInfo, header: BatchHeader, batch: record_pb2.RecordBatch) -> bool:
    """Read the keys as the index does, which parses all of each record. False: look at each record."""
    count = header.record_count
    try:
        deltas, keys = read_keys(record_set_data(batch), count)
    except InvalidBatchError:
        return False
    is_numbered = deltas == range(count) or deltas == list(range(count))
    return is_numbered and not (topic.config.compacts and None in keys)


def _are_all_keyed(header: BatchHeader, batch: record_pb2.RecordBatch) -> bool:
    """Check quickly that there are as many keys and ascending offsets as records. False: look at each record.

    Reads the records as columns, which takes a tenth of the time. Relies on a rule of docs/protocol.md: no field of a
    record appears twice.
    """
    count = header.record_count
    try:
        data = decompress(batch.records, header.compression, header.records_size)
        columns = columns_pb2.RecordSetColumns.FromString(data).records
    except ValueError, KeyError, DecodeError:
        return False
    deltas = list(range(1, count))  # protobuf does not write a 0
    return len(columns.key) == count and list(columns.offset_delta) == deltas


def _check_each_record(topic: TopicInfo, header: BatchHeader, batch: record_pb2.RecordBatch) -> None:
    """Check each record, and raise an error for the first invalid one."""
    try:
        records = read(batch)
    except InvalidBatchError as error:
        raise PenstockError(Reason.INVALID_BATCH, str(error)) from error
    count = 0
    for record in records:
        if record.offset_delta != count:
            text = f"record {count} of the batch has offset_delta {record.offset_delta}, not {count}"
            raise PenstockError(Reason.INVALID_BATCH, text)
        if topic.config.compacts and not record.HasField("key"):
            raise _keyless(topic, count)
        count += 1
    if count != header.record_count:
        text = f"the batch has {count} records, but its record_count is {header.record_count}"
        raise PenstockError(Reason.INVALID_BATCH, text)


def _keyless(topic: TopicInfo, index: int) -> PenstockError:
    text = f"record {index} has no key; topic {topic.name!r} is compacted: every record must have one"
    return PenstockError(Reason.KEY_REQUIRED, text, {"topic": topic.name, "record": str(index)})


# ---- Checks the batches of a backup or a mirror before a leader appends them.
#
# Restored batches come from a log, so compaction may have removed records. But they belong to no producer and no
# transaction, because the coordinators of this cluster know nothing of those of another one.

MAX_SPAN = 2**31
"""The most offsets that a batch may span. Kafka's clients could not read one with more."""
_TIMES = frozenset({common_pb2.TIMESTAMP_TYPE_CREATE, common_pb2.TIMESTAMP_TYPE_APPEND})


def validate_restored(stored: twin.StoredBatch) -> LogBatch:
    """Return a batch as it will be in the log, except for its leader epoch. Raises INVALID_BATCH."""
    try:
        sent = check_payload(stored.kafka_batch or stored.batch)
        header, payload = with_request_stamp(stored, sent)
    except (InvalidBatchError, DecodeError) as error:
        raise PenstockError(Reason.INVALID_BATCH, f"the batch at offset {stored.base_offset}: {error}") from error
    timestamp_type = stored.timestamp_type or common_pb2.TIMESTAMP_TYPE_CREATE
    problem = _restore_problem(stored, sent, len(payload), timestamp_type)
    if problem:
        raise PenstockError(Reason.INVALID_BATCH, f"the batch at offset {stored.base_offset}: {problem}")
    fields = (stored.base_offset, stored.last_offset, 0, stored.append_time_ms, header, payload, timestamp_type)
    return new(LogBatch, fields)


def _restore_problem(stored: twin.StoredBatch, header: BatchHeader, size: int, timestamp_type: int) -> str:
    """Return what is wrong, or an empty text."""
    span = stored.last_offset + 1 - stored.base_offset
    if stored.base_offset < 0 or not 0 < span <= MAX_SPAN:
        return f"it ends at {stored.last_offset}"
    if header.record_count > min(span, MAX_BATCH_RECORDS) or size > MAX_BATCH_BYTES:
        return f"it has {header.record_count} records for {span} offsets, in {size} bytes"
    if header.producer_id != NO_PRODUCER or header.transactional or header.control:
        return "it belongs to a producer, or to a transaction"
    if header.compression not in COMPRESSIONS or timestamp_type not in _TIMES:
        return "its compression or its timestamp type is unknown"
    return ""
