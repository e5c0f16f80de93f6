"""Reads the request of a call only after its caller was checked, and within the limits of its method.

gRPC reads and parses the request of a unary call before any handler runs. So every method is declared to gRPC as
client-streaming, and `RequestReader` reads the request only after the interceptors before it have accepted the call.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator
from inspect import isasyncgenfunction
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import grpc
from google.protobuf.descriptor_pool import Default
from google.protobuf.message import DecodeError

from penstock.internal.v1 import data_pb2 as twins
from penstock.node.guard.access.call_rules import RULES
from penstock.node.network.handlers import changed
from penstock.node.network.loop_grpc.budgeted_call import FEW_OBJECTS, budgeted
from penstock.node.services.rpc.interceptors import Continuation
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_MESSAGE_BYTES, MAX_OPEN_REQUEST_BYTES, MAX_PLAIN_REQUEST_BYTES
from penstock.protocol.object_count import count_objects, layout_of
from penstock.protocol.reasons import Reason

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]

WITH_RECORDS = frozenset({"Produce", "Publish", "AppendToKey", "RestoreBatches", "CopyBatches"})
WITH_LONG_LISTS = frozenset(
    {"CommitOffsets", "StageOffsets", "CopyOffsets", "Join", "Take", "Work", "Settle", "UpdateMirrorState"}
    | {"RestoreMetadata", "RestoreQueueState", "CopyQueueState", "ImportSchemas", "AddAcls", "RemoveAcls"}
    | {"CopyAccess"}
)
"""The methods whose limits on items allow requests larger than MAX_PLAIN_REQUEST_BYTES."""
SLICES_PER_TURN = 32
"""How much of a request is counted in one turn of the event loop, if its call has no budget."""


def max_request_bytes(method: str) -> int:
    """Return the size limit for the requests of a public method, which is given by its path."""
    rule, name = RULES.get(method), method.rpartition("/")[2]
    if rule is None or rule.for_everybody:
        return MAX_OPEN_REQUEST_BYTES
    return MAX_MESSAGE_BYTES if name in WITH_RECORDS | WITH_LONG_LISTS else MAX_PLAIN_REQUEST_BYTES


class LimitedParser:
    """The deserializer of a public method. See RequestParser in `network.loop_grpc.budgeted_call`."""

    def __init__(self, method: str, parse: Callable[[bytes], Any], most_objects: int, *, is_stream: bool) -> None:
        self.max_bytes, self.is_stream = max_request_bytes(method), is_stream
        self._parse = parse
        self._most_objects = FEW_OBJECTS if self.max_bytes == MAX_OPEN_REQUEST_BYTES else most_objects
        """The most items in a request. It is low where anyone may call, so that strangers cannot use up the memory."""
        method_descriptor = Default().FindMethodByName(method[1:].replace("/", "."))
        request_type = method_descriptor.input_type
        if (
            method_descriptor.name in WITH_RECORDS
        ):  # count as for the internal twin of the type, in which batches are bytes
            request_type = twins.DESCRIPTOR.message_types_by_name.get(request_type.name, request_type)
        self._layout = layout_of(request_type)

    def __call__(self, data: bytes) -> Any:
        """Check and parse a request of a call without a budget. `_read` must finish one that takes over a turn."""
        if len(data) > self.max_bytes:
            raise self._error(
                Reason.REQUEST_TOO_LARGE, f"the request has {len(data)} bytes, the limit is {self.max_bytes}"
            )
        return self.go_on(data, self.count(data))

    def go_on(self, data: bytes, counting: Iterator[int | None]) -> Any:
        """Count for one turn. Return the parsed request, or an `_Uncounted`."""
        slices = 1
        while (objects := next(counting)) is None:
            if slices == SLICES_PER_TURN:
                return _Uncounted(self, data, counting)
            slices += 1
        self.check(objects)
        return self.parse(data)

    def count(self, data: bytes) -> Iterator[int | None]:
        """Yield None between slices of the work, and at last the number of objects in a request."""
        return count_objects(self._layout, data, self._most_objects)

    def check(self, objects: int) -> None:
        """Raise REQUEST_TOO_LARGE if a request has too many objects."""
        if objects > self._most_objects:
            text = f"the request has more than {self._most_objects} records, headers and other items"
            raise self._error(Reason.REQUEST_TOO_LARGE, f"{text} (limits.request_objects): send several requests")

    def parse(self, data: bytes) -> Any:
        """Parse a request that `check` has accepted. Raises INVALID_ARGUMENT."""
        try:
            return self._parse(data)
        except DecodeError as error:
            raise self._error(Reason.INVALID_ARGUMENT, f"the request is not valid: {error}") from None
        except PenstockError as error:
            raise self._error(error.reason, error.message) from None

    def _error(self, reason: Reason, text: str) -> PenstockError:
        """Make the error for a bad request. On a stream, earlier requests may have had their effects."""
        return PenstockError(reason, text, {"stream": "ended"} if self.is_stream else None)


class _Uncounted(NamedTuple):
    """A request that is counted only in part. grpcio's deserializers cannot wait for a later turn."""

    parser: LimitedParser
    data: bytes
    counting: Iterator[int | None]


async def _read(context: Context) -> Any:
    """Return the next request of a call, or grpc.aio.EOF."""
    request = await context.read()
    while type(request) is _Uncounted:
        await asyncio.sleep(0)
        request = request.parser.go_on(request.data, request.counting)
    return request


class _CountingContext:
    """The context of a stream without a budget, and its iterator of requests. It never gives out an `_Uncounted`."""

    def __init__(self, context: Context) -> None:
        self._context = context

    def __getattr__(self, name: str) -> Any:
        return getattr(self._context, name)

    async def read(self) -> Any:
        return await _read(self._context)

    async def __aiter__(self) -> AsyncIterator[Any]:
        while (request := await self.read()) is not grpc.aio.EOF:
            yield request


class UnreadRequests(grpc.aio.ServerInterceptor):
    """The outermost interceptor, which keeps gRPC from reading requests. A RequestReader must come after it."""

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> Handler | None:
        """Return the method's handler, declared as client-streaming."""
        handler = await continuation(handler_call_details)
        if handler is None or handler.request_streaming:
            return handler
        codec = (handler.request_deserializer, handler.response_serializer)
        if handler.unary_unary:
            return grpc.stream_unary_rpc_method_handler(handler.unary_unary, *codec)
        return grpc.stream_stream_rpc_method_handler(cast("Any", handler.unary_stream), *codec)


class RequestReader(grpc.aio.ServerInterceptor):
    """The interceptor that reads the request of a unary call. Interceptors before it must not look at the request."""

    def __init__(self, most_objects: int | None = None) -> None:
        """`most_objects` is the most items in a client's request. It is None for other nodes, which have no limit."""
        self._most_objects = most_objects

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> Handler | None:
        """Return the handler of the call with its limits, or None if the method does not exist."""
        handler: Any = await continuation(handler_call_details)
        if handler is None:
            return None
        if self._most_objects is not None:
            method, parse = handler_call_details.method, handler.request_deserializer
            parser = LimitedParser(method, parse, self._most_objects, is_stream=handler.request_streaming)
            handler = handler._replace(request_deserializer=parser)
            if handler.request_streaming:
                return changed(handler, _counting)
        return handler if handler.request_streaming else changed(handler, _reading)


def _reading(behavior: Any) -> Any:
    async def call(_: Any, context: Context) -> Any:
        return await behavior(_given(await _read(context)), context)

    async def generate(_: Any, context: Context) -> AsyncIterator[Any]:
        async for response in behavior(_given(await _read(context)), context):
            yield response

    return generate if isasyncgenfunction(behavior) else call


def _counting(behavior: Any) -> Any:
    def begin(requests: Any, context: Context) -> Any:
        if budgeted(context) is not None:
            return behavior(requests, context)
        counting = _CountingContext(context)
        return behavior(counting, counting)

    async def call(requests: Any, context: Context) -> Any:
        return await begin(requests, context)

    async def generate(requests: Any, context: Context) -> AsyncIterator[Any]:
        async for response in begin(requests, context):
            yield response

    return generate if isasyncgenfunction(behavior) else call


def _given(request: Any) -> Any:
    if request is grpc.aio.EOF:
        raise PenstockError(Reason.INVALID_ARGUMENT, "the call has no request")
    return request
