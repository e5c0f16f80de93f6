"""What delivery callbacks send belongs to the transaction, with asyncio and without."""

from typing import Any

import pytest

from penstock.client import InvalidRequestError, Producer, TransactionAbortedError, blocking
from tests.client.conftest import ServedCluster
from tests.client.reference_server import Cluster

LATE: dict[str, Any] = {"transactional_id": "billing", "linger_ms": 60_000}
"""The records are sent when the block ends, so the callbacks are called while it commits."""


@pytest.fixture
def served_orders(served: ServedCluster) -> Cluster:
    served.cluster.create("orders")
    return served.cluster


def chain(tx: Any, values: list[bytes]) -> None:
    """Send a value, and each of the others when the one before it is delivered."""

    def delivered(*_: object) -> None:
        if values:
            tx.send_nowait("orders", values.pop(0), on_delivery=delivered)

    delivered()


async def test_what_a_callback_sends_while_the_block_ends_is_committed(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), **LATE) as producer, producer.transaction() as tx:
        chain(tx, [b"1", b"2", b"3"])
    assert cluster.transactions.committed("orders") == [b"1", b"2", b"3"]


def test_what_a_callback_sends_while_the_blocking_block_ends_is_committed(served_orders: Cluster) -> None:
    with blocking.Producer(served_orders.bootstrap(), **LATE) as producer, producer.transaction() as tx:
        chain(tx, [b"1", b"2", b"3"])
    assert served_orders.transactions.committed("orders") == [b"1", b"2", b"3"]


def fail(*_: object) -> None:
    raise ZeroDivisionError


async def test_an_exception_in_a_callback_aborts(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    """It may have had something to send, which would be missing."""
    cluster.create("orders")
    for settings in ({}, {"on_batch": fail}):
        async with Producer(cluster.bootstrap(), **LATE, **settings) as producer:

            async def write(producer: Producer = producer) -> None:
                async with producer.transaction() as tx:
                    tx.send_nowait("orders", b"lost", on_delivery=fail)

            with pytest.raises(InvalidRequestError, match=r"ZeroDivisionError.*aborted"):
                await write()
    assert cluster.transactions.committed("orders") == []
    assert "callback raised" in caplog.text


def test_a_callback_without_capacity_for_its_records_aborts(
    served_orders: Cluster,
) -> None:
    with blocking.Producer(served_orders.bootstrap(), buffer_bytes=10_000, batch_bytes=1_000, **LATE) as producer:

        def write() -> None:
            with producer.transaction() as tx:

                def delivered(*_: object) -> None:
                    for _ in range(100):
                        tx.send("orders", b"x" * 500)

                tx.send_nowait("orders", b"first", on_delivery=delivered)

        with pytest.raises(TransactionAbortedError):
            write()
        with producer.transaction() as tx:
            tx.send("orders", b"next")
    assert served_orders.transactions.committed("orders") == [b"next"]
