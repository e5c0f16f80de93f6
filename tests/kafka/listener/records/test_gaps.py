"""What a Fetch response has for offsets without records: nothing that a client takes for a record."""

from types import SimpleNamespace
from unittest import mock

import pytest

from penstock.node.kafka.messages.fetch import FetchRequest
from penstock.node.kafka.records import fetch
from penstock.node.kafka.shared_limits import SharedLimits
from penstock.node.partitions import PartitionReadRequest
from penstock.node.partitions.batch_formats import BatchConversionCache
from penstock.node.partitions.transactions import visible
from penstock.protocol.empty_batch import EMPTY_HEADER, EMPTY_PAYLOAD
from penstock.protocol.kafka_batch import check_kafka
from penstock.storage import LogBatch, PartitionKey
from penstock.v1.common_pb2 import ISOLATION_READ_COMMITTED, ISOLATION_READ_UNCOMMITTED
from tests.storage.support import as_kafka, batch

pytestmark = pytest.mark.long

KAFKA_PYTHON_2, KAFKA_GO, KAFKAJS, JAVA = 4, 10, 11, 18
OLD, NEW = (KAFKA_PYTHON_2, KAFKA_GO), (KAFKAJS, JAVA)


def log(kinds: str) -> list[LogBatch]:
    """A batch for each offset: `r` has a record, `t` is hidden because of a transaction, and `-` has lost its own."""
    made = [batch(at) for at in range(len(kinds))]
    made = [
        one._replace(header=EMPTY_HEADER, payload=EMPTY_PAYLOAD) if kind == "-" else one
        for one, kind in zip(made, kinds, strict=True)
    ]
    return [
        visible([one], frozenset({one.base_offset} if kind == "t" else ()))[0]
        for one, kind in zip(made, kinds, strict=True)
    ]


async def sent(
    batches: list[LogBatch], version: int, offset: int = 0, *, stable: int | None = None
) -> list[tuple[int, str]]:
    """Return offset and kind of each batch of a response. Each read of the log gives one batch.

    With `stable`, a transaction is open from there on, and the reader reads uncommitted records.
    """

    async def read(request: PartitionReadRequest) -> list[LogBatch]:
        return [one for one in batches if one.last_offset >= request.offset][:1]

    end = batches[-1].last_offset + 1
    replica = SimpleNamespace(
        key=PartitionKey(b"t" * 16, 0), read=read, high_watermark=end, last_stable_offset=stable or end
    )
    context = mock.Mock(version=version)
    context.services.converted, context.connection.limits = BatchConversionCache(), SharedLimits()
    isolation = ISOLATION_READ_COMMITTED if stable is None else ISOLATION_READ_UNCOMMITTED
    delayed = fetch._DelayedFetch(FetchRequest(), {}, context, 1 << 20)
    buffers, _ = await delayed._buffers(replica, PartitionReadRequest(offset, 1 << 20, isolation))
    headers = map(check_kafka, buffers[1::2])
    kinds = ["control" if one.control else "records" if one.record_count else "empty" for one in headers]
    return list(zip([int.from_bytes(prefix[:8]) for prefix in buffers[::2]], kinds, strict=True))


@pytest.mark.parametrize("version", OLD + NEW)
@pytest.mark.parametrize("stable", [None, 1])
async def test_a_gap_that_records_follow_gets_nothing(version: int, stable: int | None) -> None:
    assert await sent(log("--r-trt-r"), version, stable=stable) == [(2, "records"), (5, "records"), (8, "records")]


@pytest.mark.parametrize("version", NEW)
async def test_newer_clients_pass_the_last_offset_by_a_control_record(version: int) -> None:
    assert await sent(log("r--"), version) == [(0, "records"), (2, "control")]
    assert await sent(log("r--"), version, 1) == [(2, "control")]


@pytest.mark.parametrize("version", OLD)
async def test_older_clients_get_an_empty_batch_and_only_after_records(version: int) -> None:
    assert await sent(log("r--"), version) == [(0, "records"), (2, "empty")]
    assert await sent(log("r--"), version, 1) == []


@pytest.mark.parametrize("version", OLD + NEW)
async def test_a_transaction_at_the_end_has_its_marker_as_with_kafka(version: int) -> None:
    assert await sent(log("rtt"), version) == [(0, "records"), (2, "control")]
    assert await sent(log("rtt"), version, 1) == [(2, "control")]


@pytest.mark.parametrize("form", [lambda one: one, as_kafka])
@pytest.mark.parametrize("version", OLD + NEW)
async def test_a_last_record_that_compaction_has_removed_from_its_batch(form, version: int) -> None:
    whole = batch(5, [1, 2])
    shortened = form(whole._replace(last_offset=8))
    assert await sent([form(whole)], version) == [(5, "records")]
    assert await sent([shortened, batch(9)], version) == [(5, "records"), (9, "records")]
    assert await sent([shortened], version) == [(5, "records"), *([(8, "control")] if version in NEW else [])]


async def test_a_long_gap_is_passed_in_several_responses_where_that_is_safe(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fetch, "MAX_EMPTY_READS", 3)
    assert await sent(log("ttttr"), KAFKA_GO) == await sent(log("----r"), JAVA) == [(2, "control")]
    assert await sent(log("----r"), KAFKA_GO) == [(4, "records")]
