"""Spans of OpenTelemetry, kept in memory by its SDK: what they say, and that they belong together."""

import asyncio
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from penstock.client import Consumer, PenstockError, Producer, Record, Retry, blocking
from penstock.client.tracing import links
from tests.client.conftest import ServedCluster
from tests.client.reference_server import Cluster

PAGE = Path(__file__).parents[2] / "docs" / "tracing.md"
PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


class Spans:
    def __init__(self) -> None:
        self._kept = InMemorySpanExporter()
        self.provider = TracerProvider(shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self._kept))
        self.tracer = self.provider.get_tracer("test")

    def finished(self) -> tuple[ReadableSpan, ...]:
        return self._kept.get_finished_spans()

    def named(self, name: str) -> list[ReadableSpan]:
        return [span for span in self.finished() if span.name == name]


@pytest.fixture
def spans(monkeypatch: pytest.MonkeyPatch) -> Iterator[Spans]:
    made = Spans()
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: made.provider)  # the real one can be set only once
    yield made
    made.provider.shutdown()


def headers(cluster: Cluster) -> list[dict[str, bytes]]:
    return [{header.key: header.value for header in record.headers} for record in cluster.records("orders")]


async def test_a_record_is_one_trace_from_its_sender_to_its_handler(cluster: Cluster, spans: Spans) -> None:
    cluster.create("orders")
    seen = []

    async def handle(record: Record) -> None:
        with spans.tracer.start_as_current_span("inside"):
            seen.append((record.value, baggage.get_baggage("customer")))
        consumer.stop()

    async with Producer(cluster.bootstrap(), tracing=True, client_id="shop") as producer:
        token = context.attach(baggage.set_baggage("customer", "ada"))
        with spans.tracer.start_as_current_span("request"):
            await producer.send_and_wait("orders", b"tea", headers=[("kind", b"new")])
        context.detach(token)
    async with Consumer(cluster.bootstrap(), topics=["orders"], start="earliest") as consumer:
        await consumer.process(handle, tracing=True)
    assert seen == [(b"tea", "ada")]
    ((request,), (send,), (process,), (inside,)) = map(
        spans.named, ["request", "send orders", "process orders", "inside"]
    )
    assert {span.context.trace_id for span in (request, send, process, inside)} == {request.context.trace_id}
    assert [span.parent and span.parent.span_id for span in (send, process, inside)] == [
        span.context.span_id for span in (request, send, process)
    ]
    assert (send.kind, process.kind) == (SpanKind.PRODUCER, SpanKind.CONSUMER)
    assert process.links[0].context.span_id == send.context.span_id
    place = {"messaging.destination.partition.id": "0", "messaging.penstock.offset": 0}
    host, _, port = cluster.bootstrap().partition(",")[0].rpartition(":")
    server = {"server.address": host, "server.port": int(port)}
    for span, operation, client in ((send, "send", {"messaging.client.id": "shop"}), (process, "process", {})):
        assert dict(span.attributes or {}) == {
            "messaging.system": "penstock",
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": "orders",
            **place,
            **server,
            **client,
        }
    assert headers(cluster)[0]["kind"] == b"new"


async def test_the_documented_program_is_traced(cluster: Cluster, spans: Spans) -> None:
    cluster.create("orders")
    (program,) = re.findall(r"^```python\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    names: dict[str, Any] = {"BOOTSTRAP": cluster.bootstrap()}
    exec(compile(program, str(PAGE), "exec"), names)
    await names["main"]()
    assert [span.name for span in spans.finished()] == ["send orders", "process orders"]


async def test_each_way_to_send_makes_a_span_for_each_record(cluster: Cluster, spans: Spans) -> None:
    cluster.create("orders")
    told: list[object] = []
    async with Producer(cluster.bootstrap(), tracing=True) as producer:
        await (await producer.send("orders", b"0"))
        producer.send_nowait("orders", b"1", on_delivery=lambda delivery, _: told.append(delivery))
        assert producer.send_many_nowait("orders", [b"2", b"3"]) == 2
        await producer.flush()
    assert len(told) == 1
    assert len(spans.named("send orders")) == 4
    assert len({found["traceparent"] for found in headers(cluster)}) == 4


async def test_a_context_that_a_record_has_already_is_kept_and_linked(cluster: Cluster, spans: Spans) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), tracing=True) as producer:
        await producer.send_and_wait("orders", b"", headers=[("traceparent", PARENT.encode())])
    assert headers(cluster) == [{"traceparent": PARENT.encode()}]
    (send,) = spans.named("send orders")
    assert [f"{link.context.span_id:x}" for link in send.links] == ["b7ad6b7169203331"]


async def test_failures_are_in_the_spans(cluster: Cluster, spans: Spans) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), tracing=True) as producer:
        with pytest.raises(PenstockError):
            await producer.send_and_wait("missing", b"")
        with pytest.raises(TypeError, match="headers"):
            await producer.send("orders", b"", headers=["traceparent"])  # type: ignore[list-item]  # what is tested
        await producer.send_and_wait("orders", b"")
    (send,) = spans.named("send missing")
    assert send.status.status_code is StatusCode.ERROR
    assert (send.attributes or {})["error.type"] == "UNKNOWN_TOPIC"
    calls = 0

    def handle(_: Record) -> None:
        nonlocal calls
        calls += 1
        assert trace.get_current_span().get_span_context().is_valid  # in the handler's thread
        if calls == 1:
            raise ValueError("not yet")
        consumer.stop()

    async with Consumer(cluster.bootstrap(), topics=["orders"], start="earliest") as consumer:
        await consumer.process(handle, tracing=True, on_failure=Retry(backoff_ms=0))
    first, second = spans.named("process orders")
    assert (first.status.status_code, second.status.status_code) == (StatusCode.ERROR, StatusCode.UNSET)
    assert [(span.attributes or {}).get("error.type") for span in (first, second)] == ["ValueError", None]
    assert first.events[0].name == "exception"


async def test_the_records_of_a_transaction_have_spans(cluster: Cluster, spans: Spans) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), transactional_id="billing", tracing=True) as producer:
        async with producer.transaction() as tx:
            await tx.send("orders", b"")
        assert len(spans.named("send orders")) == 1


def test_blocking_producers_and_batches(served: ServedCluster, spans: Spans) -> None:
    bootstrap = served.cluster.bootstrap()
    served.run(asyncio.to_thread(served.cluster.create, "orders"))
    with blocking.Producer(bootstrap, tracing=True) as producer:
        with spans.tracer.start_as_current_span("request") as request:
            assert producer.send_and_wait("orders", b"0").offset == 0
            producer.send("orders", b"1").result()
            producer.send_nowait("orders", b"2")
        producer.flush()
    sent = spans.named("send orders")
    assert [span.parent and span.parent.span_id for span in sent] == [request.get_span_context().span_id] * 3
    with blocking.Consumer(bootstrap, topics=["orders"], start="earliest") as consumer:
        records: list[Record] = []
        while len(records) < 3:
            records += consumer.poll()
    assert [link.context.span_id for link in links(records)] == [span.context.span_id for span in sent]


async def test_without_a_provider_nothing_changes(cluster: Cluster) -> None:
    cluster.create("orders")
    async with Producer(cluster.bootstrap(), tracing=True) as producer:
        assert "send_nowait" not in vars(producer)
        await producer.send_and_wait("orders", b"")
    assert headers(cluster) == [{}]


async def test_without_the_library_the_error_says_what_to_install(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    producer = Producer(cluster.bootstrap(), tracing=True)
    with pytest.raises(ImportError, match=r"pip install '/path/to/penstock\[tracing\]'"):
        await producer.open()
