"""Transactions over real gRPC, with a coordinator that fails where the test says so."""

import asyncio
import logging

import pytest

from penstock.client import (
    ClientClosedError,
    Consumer,
    InvalidRequestError,
    OutcomeUnknownError,
    PenstockError,
    Producer,
    ProducerFencedError,
    RecordTooLargeError,
    TopicPartition,
    TransactionAbortedError,
    UnknownTopicError,
    blocking,
)
from penstock.protocol.batch import header_of
from penstock.protocol.reasons import Reason
from tests.client.conftest import HOUR_MS, ServedCluster, with_clock
from tests.client.reference_server import Cluster
from tests.waiting import until


@pytest.fixture
def orders(cluster: Cluster) -> Cluster:
    cluster.create("orders", 3)
    return cluster


def billing(cluster: Cluster, **settings: object) -> Producer:
    return Producer(cluster.bootstrap(), transactional_id="billing", **settings)  # type: ignore[arg-type]


async def test_what_is_written_together_is_visible_together(orders: Cluster) -> None:
    shown = orders.transactions.committed
    async with billing(orders) as producer:
        async with producer.transaction() as tx:
            futures = [await tx.send("orders", b"%d" % n, partition=n) for n in range(3)]
            delivery = await tx.send_and_wait("orders", b"3", partition=0)
            assert delivery.offset == 1
            assert not any(shown("orders", n) for n in range(3))
        assert [future.result().offset for future in futures] == [0, 0, 0]
    assert [shown("orders", n) for n in range(3)] == [[b"0", b"3"], [b"1"], [b"2"]]


async def test_each_transaction_has_an_epoch_and_its_sequences_begin_at_0(orders: Cluster) -> None:
    async with billing(orders) as producer:
        for _ in range(3):
            async with producer.transaction() as tx:
                for _ in range(2):
                    await tx.send_and_wait("orders", b"v", partition=0)
    headers = [header_of(stored.batch) for stored in orders.log("orders").batches]
    sent = [(header.producer_epoch, header.base_sequence) for header in headers if not header.control]
    assert sent == [(0, 0), (0, 1), (1, 0), (1, 1), (2, 0), (2, 1)]
    assert all(header.transactional for header in headers)


async def test_an_exception_aborts_and_goes_on(orders: Cluster) -> None:
    async with billing(orders) as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send_and_wait("orders", b"lost", partition=0)
                tx.send_nowait("orders", b"never sent", partition=1)
                _ = 1 / 0

        with pytest.raises(ZeroDivisionError):
            await write()
        async with producer.transaction() as tx:
            await tx.send("orders", b"kept", partition=0)
    assert orders.transactions.committed("orders") == [b"kept"]
    assert orders.transactions.markers("orders") == [False, True]
    assert not orders.records("orders", 1)


async def test_abort_ends_the_block_without_an_exception(orders: Cluster) -> None:
    async with billing(orders) as producer, producer.transaction() as tx:
        await tx.send_and_wait("orders", b"lost", partition=0)
        await tx.abort()
        with pytest.raises(InvalidRequestError, match="has ended"):
            await tx.send("orders", b"late", partition=0)
    assert orders.transactions.markers("orders") == [False]


async def test_a_commit_of_nothing_asks_nobody(orders: Cluster) -> None:
    async with billing(orders) as producer:
        for _ in range(3):
            async with producer.transaction():
                pass
    assert orders.transactions.calls == ["init"]


async def test_the_end_is_repeated_until_it_is_answered(orders: Cluster) -> None:
    async with billing(orders) as producer:
        async with producer.transaction() as tx:
            await tx.send("orders", b"a", partition=0)
            orders.transactions.faults += [Reason.OUTCOME_UNKNOWN, Reason.COORDINATOR_LOADING, Reason.OUTCOME_UNKNOWN]
        async with producer.transaction() as tx:
            await tx.send("orders", b"b", partition=0)
    assert orders.transactions.committed("orders") == [b"a", b"b"]
    assert orders.transactions.markers("orders") == [True, True]


@pytest.mark.parametrize("when", ["before a batch", "before the end"])
async def test_a_transaction_that_was_aborted_says_why_and_the_next_one_works(orders: Cluster, when: str) -> None:
    transactions = orders.transactions
    async with billing(orders) as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send_and_wait("orders", b"a", partition=0)
                transactions.end(transactions.programs["billing"], "aborted", "open for longer than 60000 ms")
                if when == "before a batch":
                    await tx.send("orders", b"b", partition=0)

        with pytest.raises(TransactionAbortedError, match="open for longer than 60000 ms"):
            await write()
        async with producer.transaction() as tx:
            await tx.send("orders", b"c", partition=0)
    assert transactions.committed("orders") == [b"c"]


async def test_the_last_instance_keeps_the_id_and_the_former_must_stop(orders: Cluster) -> None:
    async with billing(orders) as first, billing(orders) as second:
        for _ in range(2):

            async def write() -> None:
                async with first.transaction() as tx:
                    await tx.send("orders", b"old", partition=0)

            with pytest.raises(ProducerFencedError, match="stop this one"):
                await write()
        async with second.transaction() as tx:
            await tx.send("orders", b"new", partition=0)
    assert orders.transactions.committed("orders") == [b"new"]


async def test_an_id_that_has_expired_is_taken_again(orders: Cluster) -> None:
    async with billing(orders) as producer:
        orders.transactions.ended[orders.transactions.programs.pop("billing").identity] = False

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send("orders", b"a", partition=0)

        with pytest.raises(TransactionAbortedError):
            await write()
        async with producer.transaction() as tx:
            await tx.send("orders", b"b", partition=0)
    assert orders.transactions.committed("orders") == [b"b"]


async def test_a_record_that_cannot_be_written_aborts_with_its_error(
    orders: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """And nobody needs to look at the futures."""
    async with billing(orders) as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send("orders", b"a", partition=0)
                await tx.send("missing", b"b")

        with pytest.raises(UnknownTopicError, match="the transaction was aborted"):
            await write()

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send("orders", b"x" * (9 << 20), partition=0)

        with pytest.raises(RecordTooLargeError):
            await write()
        async with producer.transaction() as tx:
            await tx.send("orders", b"c", partition=0)
    assert orders.transactions.committed("orders") == [b"c"]
    assert not [record for record in caplog.records if record.levelno >= logging.ERROR]


async def test_a_topic_that_is_deleted_in_the_middle_aborts(orders: Cluster) -> None:
    orders.create("gone")
    async with billing(orders) as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send_and_wait("gone", b"a")
                orders.drop("gone")
                await until(lambda: "gone" not in producer._dispatcher.routes)
                await tx.send("orders", b"b", partition=0)
                await tx.send("gone", b"c")

        with pytest.raises(UnknownTopicError, match="'gone'"):
            await write()
    assert orders.transactions.committed("orders") == []


async def test_a_failed_batch_ends_the_sending_of_its_partition(orders: Cluster) -> None:
    """Later batches must not be written as if the lost one were there."""
    async with billing(orders, linger_ms=0) as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                orders.faults += ["INVALID_TIMESTAMP"]
                await tx.send("orders", b"a", partition=0)
                with pytest.raises(InvalidRequestError):
                    await tx.flush()
                with pytest.raises(InvalidRequestError):
                    await tx.send("orders", b"b", partition=0)

        with pytest.raises(InvalidRequestError):
            await write()
    assert orders.transactions.committed("orders") == []


async def test_a_leader_that_says_fenced_does_not_stop_the_producer(orders: Cluster) -> None:
    """Only the coordinator knows whether there is another instance: after a timeout partitions say the same."""
    async with billing(orders) as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                orders.faults += ["PRODUCER_FENCED"]
                await tx.send("orders", b"a", partition=0)

        with pytest.raises(TransactionAbortedError):
            await write()
        async with producer.transaction() as tx:
            await tx.send("orders", b"b", partition=0)
    assert orders.transactions.committed("orders") == [b"b"]


async def test_a_commit_without_an_answer_is_unknown_and_the_last(orders: Cluster) -> None:
    faults = orders.transactions.faults
    async with with_clock(billing(orders)) as (producer, clock):

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send("orders", b"a", partition=0)
                faults.extend([Reason.NOT_SERVING] * 1_000)

        writing = asyncio.create_task(write())
        await until(lambda: 0 < len(faults) < 1_000)
        clock.skip(HOUR_MS)
        for attempt in (writing, write()):
            with pytest.raises(OutcomeUnknownError, match="open new ones"):
                await attempt


async def test_a_cancelled_commit_is_finished_before_the_next_transaction(orders: Cluster) -> None:
    async with billing(orders) as producer:

        async def write() -> None:
            async with producer.transaction() as tx:
                await tx.send("orders", b"a", partition=0)
                orders.transactions.faults += [Reason.NOT_SERVING] * 3

        writing = asyncio.create_task(write())
        await until(lambda: "end" in orders.transactions.calls)
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing
        async with producer.transaction() as tx:
            await tx.send("orders", b"b", partition=0)
    assert orders.transactions.committed("orders") == [b"a", b"b"]


async def test_a_wrong_use_says_what_to_do(orders: Cluster) -> None:
    async with billing(orders) as producer:
        with pytest.raises(InvalidRequestError, match=r"tx\.send"):
            await producer.send("orders", b"v")
        with pytest.raises(InvalidRequestError, match=r"tx\.send"):
            producer.send_nowait("orders", b"v")
        with pytest.raises(InvalidRequestError, match="has not begun"):
            await producer.transaction().send("orders", b"v")
        async with producer.transaction() as tx:
            with pytest.raises(InvalidRequestError, match="is open"):
                await producer.transaction().__aenter__()
            with pytest.raises(InvalidRequestError, match="not of a str"):
                await tx.commit_offsets("billing")  # type: ignore[arg-type]  # a wrong one
            async with Consumer(orders.bootstrap(), topics="orders") as consumer:
                with pytest.raises(InvalidRequestError, match="no group"):
                    await tx.commit_offsets(consumer)
            await tx.send("orders", b"kept", partition=0)
        with pytest.raises(InvalidRequestError, match="used once"):
            await tx.__aenter__()
    assert orders.transactions.committed("orders") == [b"kept"]
    with pytest.raises(ClientClosedError):
        producer.transaction()
    async with Producer(orders.bootstrap()) as plain:
        with pytest.raises(InvalidRequestError, match="transactional_id="):
            plain.transaction()


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"transactional_id": ""}, Reason.INVALID_TRANSACTIONAL_ID),
        ({"transactional_id": "x" * 250}, Reason.INVALID_TRANSACTIONAL_ID),
        ({"transactional_id": "a", "transaction_timeout_ms": 2**31}, Reason.INVALID_ARGUMENT),
        ({"transactional_id": "a", "acks": "leader"}, Reason.INVALID_ARGUMENT),
        ({"transactional_id": "a", "idempotence": False}, Reason.INVALID_ARGUMENT),
    ],
)
def test_settings_that_cannot_work(settings: dict[str, object], reason: Reason) -> None:
    with pytest.raises(InvalidRequestError) as refused:
        Producer("localhost:9092", **settings)  # type: ignore[arg-type]
    assert refused.value.reason is reason


def test_an_id_of_another_type_is_refused() -> None:
    with pytest.raises(TypeError, match="transactional_id is 7, not a str"):
        Producer("localhost:9092", transactional_id=7)  # type: ignore[arg-type]  # a wrong one


async def test_a_producer_that_is_closed_in_the_block_commits_nothing(orders: Cluster) -> None:
    producer = billing(orders)
    await producer.open()

    async def write() -> None:
        async with producer.transaction() as tx:
            await tx.send_and_wait("orders", b"a", partition=0)
            await producer.close()

    with pytest.raises(ClientClosedError, match="aborted"):
        await write()
    assert orders.transactions.markers("orders") == [False]


async def test_state_is_restored_up_to_the_high_watermark(orders: Cluster) -> None:
    """What was committed above an open transaction comes too, as soon as that one has ended."""
    here = TopicPartition("orders", 0)
    async with billing(orders) as one, Producer(orders.bootstrap(), transactional_id="other") as other:
        slow = one.transaction()
        async with slow, Consumer(orders.bootstrap(), isolation="read_committed") as consumer:
            await slow.send_and_wait("orders", b"slow", partition=0)
            async with other.transaction() as tx:
                await tx.send("orders", b"quick", partition=0)
            await consumer.assign([here], start="earliest")
            assert (await consumer.end_offsets([here]))[here] == 0
            assert (await consumer.end_offsets([here], "read_uncommitted"))[here] == 3
            reading = asyncio.create_task(consumer.__anext__())
            await slow.abort()
            assert (await reading).value == b"quick"


def test_the_blocking_producer_does_the_same(served: ServedCluster) -> None:
    cluster = served.cluster
    with blocking.Admin(cluster.bootstrap()) as admin:
        admin.create_topic("orders")
    with blocking.Producer(cluster.bootstrap(), transactional_id="billing") as producer:
        with pytest.raises(InvalidRequestError, match=r"with producer\.transaction"):
            producer.send("orders", b"v")
        with producer.transaction() as tx:
            future = tx.send("orders", b"a")
            assert tx.send_and_wait("orders", b"b").offset == 1
            assert tx.send_many_nowait("orders", [b"c"] * 5_000) == 5_000
        assert future.result().offset == 0

        def fail() -> None:
            with producer.transaction() as tx:
                tx.send_many_nowait("orders", [b"lost"] * 5_000)
                _ = 1 / 0

        with pytest.raises(ZeroDivisionError):
            fail()
        with pytest.raises(PenstockError, match="has ended"):
            tx.send("orders", b"late")
        with producer.transaction() as tx:
            tx.send("orders", b"lost")
            tx.abort()
        with pytest.raises(UnknownTopicError), producer.transaction() as tx:
            tx.send("missing", b"v")
        with producer.transaction() as tx:
            tx.send("orders", b"d")
    assert cluster.transactions.committed("orders") == [b"a", b"b", *[b"c"] * 5_000, b"d"]
