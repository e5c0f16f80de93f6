"""The client's OpenTelemetry spans: one for each record that is sent, and one for each handler call of process().

Names and attributes follow OpenTelemetry's conventions for messaging. The context of the sending span travels in the
record's headers, by default as `traceparent` of W3C Trace Context. Clients use this module only if tracing is on and
the program has configured a tracer provider.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from typing import Any, Self

lazy from opentelemetry import context, propagate, trace
lazy from opentelemetry.context import Context
lazy from opentelemetry.trace import Link, Span, TracerProvider

from penstock import __version__
from penstock._extras import install_command
from penstock._listing import without_lazy_imports
from penstock.client.records import Delivery, Headers, Record
from penstock.protocol.address import without_protocol
from penstock.protocol.errors import PenstockError

__dir__ = without_lazy_imports(globals())

SYSTEM = "penstock"


def links(records: Iterable[Record[Any, Any]]) -> list[Link]:
    """Return links to the spans that have sent these records, for a span of your own around a whole batch."""
    tracing = RecordTracer(_api().get_tracer_provider())
    return [link for record in records for link in tracing.links(tracing.context(record.headers))]


def _api() -> Any:
    if find_spec("opentelemetry") is None or find_spec("opentelemetry.trace") is None:
        problem = f"tracing needs opentelemetry-api, which is not installed: {install_command('tracing')}"
        raise ImportError(problem, name="opentelemetry")
    return trace


class RecordTracer:
    """The maker of OpenTelemetry spans for records that are sent and processed. Thread-safe."""

    def __init__(self, provider: TracerProvider, common: Mapping[str, str | int] | None = None) -> None:
        """`common` has the attributes of all spans."""
        self._trace = trace
        self._contexts = context
        self._propagator = propagate.get_global_textmap()
        self._tracer = provider.get_tracer("penstock.client", __version__)
        self._common = {"messaging.system": SYSTEM, **(common or {})}

    @classmethod
    def configured(cls, bootstrap: Sequence[str], client_id: str | None) -> Self | None:
        """Return a tracer, or None if the program has no provider for spans. Raises ImportError.

        Spans name the first address of `bootstrap`, and the `client_id`.
        """
        trace = _api()
        provider = trace.get_tracer_provider()
        if isinstance(provider, (trace.ProxyTracerProvider, trace.NoOpTracerProvider)):
            return None
        host, _, port = without_protocol(bootstrap[0]).rpartition(":")
        common: dict[str, str | int] = {"server.address": host.strip("[]"), "server.port": int(port)}
        return cls(provider, common | ({"messaging.client.id": client_id} if client_id else {}))

    def context(self, headers: Headers) -> Context:
        """Return what the headers say of the span that has sent the record."""
        fields = self._propagator.fields
        carrier = {name: content.decode("latin-1") for name, content in headers if content and name in fields}
        return self._propagator.extract(carrier, self._contexts.Context())

    def links(self, context: Context) -> list[Link]:
        """Return a link to the span in this context, if there is one."""
        span = self._trace.get_current_span(context).get_span_context()
        return [self._trace.Link(span)] if span.is_valid else []

    def begin_sending(self, topic: str, headers: Headers) -> tuple[Span, Headers]:
        """Begin the span of a record. Return it, and the headers with its context, unless they have one already."""
        existing_links = self.links(self.context(headers))
        attributes = self._attributes("send", topic)
        kind = self._trace.SpanKind.PRODUCER
        span = self._tracer.start_span(f"send {topic}", kind=kind, attributes=attributes, links=existing_links)
        if existing_links:
            return span, headers
        carrier: dict[str, str] = {}
        self._propagator.inject(carrier, self._trace.set_span_in_context(span))
        return span, [*headers, *((name, text.encode("latin-1")) for name, text in carrier.items())]

    def end_sending(self, span: Span, delivery: Delivery | None, error: BaseException | None) -> None:
        """End the span of a record with its result. There is no delivery or error if nobody waits for it."""
        if delivery is not None:
            span.set_attribute("messaging.destination.partition.id", str(delivery.partition))
            span.set_attribute("messaging.penstock.offset", delivery.offset)
        if error is not None:
            span.set_attribute("error.type", _type_of(error))
            span.set_status(self._trace.StatusCode.ERROR, str(error))
        span.end()

    @contextmanager
    def processing(self, record: Record[Any, Any], group: str) -> Iterator[None]:
        """Make a span around a handler, which continues the trace of the record."""
        context = self.context(record.headers)
        attributes: dict[str, str | int] = {
            **self._attributes("process", record.topic),
            "messaging.destination.partition.id": str(record.partition),
            "messaging.penstock.offset": record.offset,
        }
        if group:
            attributes["messaging.consumer.group.name"] = group
        token = self._contexts.attach(context)  # with its baggage
        try:
            with self._tracer.start_as_current_span(
                f"process {record.topic}",
                kind=self._trace.SpanKind.CONSUMER,
                attributes=attributes,
                links=self.links(context),
            ) as span:
                try:
                    yield
                except Exception as error:
                    span.set_attribute("error.type", _type_of(error))
                    raise
        finally:
            self._contexts.detach(token)

    def _attributes(self, operation: str, topic: str) -> dict[str, str | int]:
        return {
            **self._common,
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
            "messaging.destination.name": topic,
        }


def _type_of(error: BaseException) -> str:
    return error.reason.name if isinstance(error, PenstockError) else type(error).__name__
