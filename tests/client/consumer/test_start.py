"""Where reading begins: `start`, and the names and defaults that it replaces."""

import logging

import pytest

from penstock.client import Consumer, InvalidRequestError, OffsetOutOfRangeError, Timestamp, TopicPartition, blocking
from penstock.client.consumer.options import Start
from penstock.client.records import Position
from tests.client.conftest import ServedCluster
from tests.client.consumer.test_consumer import P0, P1, fill, read
from tests.client.reference_server import Cluster

NO_START = "assign it with a start"


@pytest.mark.parametrize(("start", "first"), [("earliest", 0), ("latest", 50), (Timestamp(1023), 23)])
async def test_the_setting_holds_where_a_call_names_no_start(cluster: Cluster, start: Start, first: int) -> None:
    cluster.create("orders")
    fill(cluster)
    async with Consumer(cluster.bootstrap(), start=start) as consumer:
        await consumer.assign([P0])
        assert consumer.position(P0) == first
        await consumer.assign_topics("orders")
        assert consumer.position(P0) == first


async def test_the_start_of_a_call_comes_before_the_setting(cluster: Cluster) -> None:
    cluster.create("orders")
    fill(cluster)
    async with Consumer(cluster.bootstrap(), start="earliest") as consumer:
        await consumer.assign([P0], start=17)
        assert consumer.position(P0) == 17
        await consumer.assign_topics("orders", "latest")
        assert consumer.position(P0) == 50
        await consumer.assign({P0: 3})
        assert consumer.position(P0) == 3


@pytest.mark.parametrize(
    ("text", "first"),
    [("-7", 43), ("latest-100", 0), ("17", 17), ("@1023", 23), ("1970-01-01T00:00:01.023Z", 23), ("-2h", 50)],
)
async def test_a_place_can_be_named_as_on_the_command_line(cluster: Cluster, text: str, first: int) -> None:
    cluster.create("orders")
    fill(cluster)
    async with Consumer(cluster.bootstrap(), start="error") as consumer:
        await consumer.assign([P0], start=text)
        assert consumer.position(P0) == first
        await consumer.seek(P0, "earliest")
        await consumer.seek(P0, text)
        assert consumer.position(P0) == first


async def test_the_setting_takes_the_text_of_a_time(cluster: Cluster) -> None:
    cluster.create("orders")
    fill(cluster)
    async with Consumer(cluster.bootstrap(), topics="orders", start="1970-01-01T00:00:01.023Z") as consumer:
        assert consumer.position(P0) == 23
    with pytest.raises(InvalidRequestError, match=r"start is '-7', not one of earliest.*-2h"):
        Consumer(cluster.bootstrap(), topics="orders", start="-7")


async def test_without_any_start_reading_raises_and_names_start(cluster: Cluster) -> None:
    cluster.create("orders")
    fill(cluster)
    async with Consumer(cluster.bootstrap()) as consumer:
        for assigning in (consumer.assign([P0]), consumer.assign_topics("orders")):
            await assigning
            with pytest.raises(InvalidRequestError, match=NO_START):
                consumer.position(P0)
            with pytest.raises(InvalidRequestError, match=NO_START):
                await anext(consumer)


async def test_a_seek_stands_for_the_start(cluster: Cluster) -> None:
    cluster.create("orders")
    fill(cluster)
    async with Consumer(cluster.bootstrap()) as consumer:
        await consumer.assign([P0])
        await consumer.seek(P0, 17)
        assert consumer.position(P0) == (await anext(consumer)).offset == 17


def test_the_blocking_consumer_needs_a_start_too(served: ServedCluster) -> None:
    served.cluster.create("orders")
    with blocking.Consumer(served.cluster.bootstrap()) as consumer:
        consumer.assign([P0])
        with pytest.raises(InvalidRequestError, match=NO_START):
            consumer.poll(timeout=60)
        consumer.assign_topics("orders")
        with pytest.raises(InvalidRequestError, match=NO_START):
            consumer.lag()


async def test_start_error_raises_for_each_partition_and_a_seek_goes_on(cluster: Cluster) -> None:
    cluster.create("orders", 2)
    fill(cluster)
    async with Consumer(cluster.bootstrap(), start="error") as consumer:
        await consumer.assign([P0, P1])
        for _ in range(2):
            with pytest.raises(InvalidRequestError, match=r"orders-[01].*start is 'error'.*seek"):
                await consumer.poll(timeout=60)
        await consumer.seek(P0, 7)
        assert (await read(consumer, 1))[0].offset == 7


@pytest.mark.parametrize("start", ["earliest", Timestamp(1030)])
async def test_where_records_were_dropped_reading_goes_on_at_the_first_one_left_and_the_log_tells(
    cluster: Cluster, start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.create("orders")
    fill(cluster)
    cluster.log("orders").log_start_offset = 20
    async with Consumer(cluster.bootstrap(), start=start) as consumer:
        await consumer.assign([P0], start=3)
        assert (await read(consumer, 1))[0].offset == 20
    (message,) = caplog.messages
    assert "orders-0: 17 offsets" in message
    assert caplog.records[0].name == "penstock.client"
    assert caplog.records[0].levelno == logging.ERROR


@pytest.mark.parametrize("start", [None, "error", "latest"])
async def test_nothing_is_skipped_unasked(cluster: Cluster, start: Start | None) -> None:
    cluster.create("orders")
    fill(cluster)
    cluster.log("orders").log_start_offset = 20
    async with Consumer(cluster.bootstrap(), start=start) as consumer:
        await consumer.assign([P0], start=3)
        with pytest.raises(OffsetOutOfRangeError, match="OFFSET_BELOW_START"):
            await consumer.poll(timeout=60)
        assert consumer.position(P0) == 3


@pytest.mark.parametrize("start", ["oldest", 5, None, b"latest"])
async def test_what_is_no_position_is_refused_by_name(cluster: Cluster, start: Position) -> None:
    """A misspelt one was taken for "latest"."""
    cluster.create("orders")
    async with Consumer(cluster.bootstrap(), start="latest") as consumer:
        await consumer.assign([P0], 0)
        if start not in (5, None):
            with pytest.raises(InvalidRequestError, match=f"{start!r}.*earliest"):
                await consumer.assign([P0], start)
        if start != 5:
            with pytest.raises(InvalidRequestError, match=f"{start!r}.*earliest"):
                await consumer.seek(P0, start)
    if start is not None:
        with pytest.raises(InvalidRequestError, match=r"start is .*earliest"):
            Consumer(cluster.bootstrap(), start=start)  # type: ignore[arg-type]  # what is tested


def test_the_partition_of_a_mapping_is_a_plain_tuple_too() -> None:
    assert TopicPartition("orders", 0) == ("orders", 0)
