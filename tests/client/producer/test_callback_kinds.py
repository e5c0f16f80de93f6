"""A callback whose call only makes a coroutine or a generator would never run. It is refused, or reported."""

from functools import partial
from unittest.mock import MagicMock, Mock

import pytest

from penstock.client import InvalidRequestError, Producer, UnknownTopicError, blocking
from tests.refusing import REFUSING

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


async def coroutine(*_):
    pass


def generator(*_):
    yield


async def async_generator(*_):
    yield


class Reporter:
    async def report(self, *_):
        pass

    async def __call__(self, *_):
        pass


FUNCTIONS = [coroutine, generator, async_generator, Reporter().report]
WRAPPED = [lambda *_: coroutine(), partial(generator), partial(async_generator), Reporter(), "not callable"]


@pytest.mark.parametrize("make", [Producer, blocking.Producer])
@pytest.mark.parametrize("callback", FUNCTIONS)
def test_such_a_function_is_refused_as_on_batch(make, callback):
    with pytest.raises(TypeError, match="on_batch would never run"):
        make(REFUSING, on_batch=callback)


@pytest.mark.parametrize("tracing", [False, True])
async def test_such_a_function_is_refused_as_on_delivery(cluster, tracing):
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), tracing=tracing) as producer:
        for _ in ("unknown topic", "known topic"):
            for callback in FUNCTIONS:
                with pytest.raises(TypeError, match="on_delivery would never run"):
                    producer.send_nowait("orders", b"refused", on_delivery=callback)
            await producer.send_and_wait("orders", b"taken")
    assert [record.value for record in cluster.records("orders")] == [b"taken"] * 2


@pytest.mark.parametrize("callback", FUNCTIONS)
def test_the_blocking_producer_refuses_it_in_the_callers_thread(callback):
    with blocking.Producer(REFUSING) as producer, pytest.raises(TypeError, match="on_delivery would never run"):
        producer.send_nowait("orders", b"refused", on_delivery=callback)


@pytest.mark.parametrize("kind", [Mock, MagicMock])
def test_a_mock_of_a_plain_function_is_called(served, kind):
    served.cluster.create("orders")
    on_batch, on_delivery = kind(spec=lambda _batch: None), kind(spec=lambda _delivery, _error: None)
    with blocking.Producer(served.cluster.bootstrap(), on_batch=on_batch) as producer:
        producer.send_nowait("orders", b"taken", on_delivery=on_delivery)
    assert (on_batch.call_count, on_delivery.call_count) == (1, 1)


@pytest.mark.parametrize("tracing", [False, True])
@pytest.mark.parametrize("callback", WRAPPED)
async def test_a_wrapped_one_is_logged_and_hides_no_failure(cluster, caplog, callback, tracing):
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), tracing=tracing) as producer:
        producer.send_nowait("orders", b"delivered", on_delivery=callback)
        await producer.flush()
        assert ("a delivery callback would never run" in caplog.text) == callable(callback)
        producer.send_nowait("missing", b"lost", on_delivery=callback)
        with pytest.raises(UnknownTopicError):
            await producer.flush()


async def test_a_wrapped_batch_callback_hides_no_failure(cluster, caplog):
    cluster.create("orders")
    producer = Producer(cluster.bootstrap(), on_batch=partial(coroutine), linger_ms=60_000)
    await producer.open()
    await producer.send_and_wait("orders", b"delivered")
    assert "would never run" in caplog.text
    producer.send_nowait("orders", b"lost")
    await producer.abandon()
    assert "a producer gave up 1 record" in caplog.text


async def test_a_wrapped_one_aborts_its_transaction(cluster):
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), transactional_id="billing") as producer:
        with pytest.raises(InvalidRequestError, match="callback"):
            async with producer.transaction() as tx:
                tx.send_nowait("orders", b"a", on_delivery=partial(coroutine))
    assert cluster.transactions.committed("orders") == []
