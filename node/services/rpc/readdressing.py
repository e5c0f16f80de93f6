"""Rewrites the node addresses in gRPC responses to those of the listener that the client connected to (ADR 71).

As in Kafka, a node can advertise several named listeners, one for each network. Handlers and other nodes always name a
node by its main address, which is replaced here just before a response is sent. So an answer that another node has
made, or that several clients share, is right for each of them.
"""

import inspect
from collections.abc import AsyncIterator, Callable, Mapping
from contextvars import ContextVar
from functools import cache
from typing import TYPE_CHECKING, Any

import grpc
from google.protobuf.message import Message
from google.rpc.status_pb2 import Status

from penstock.node.network.handlers import Context, changed
from penstock.node.network.loop_grpc.served_call import ServedCall
from penstock.node.network.origins import passed_on_from
from penstock.node.services.rpc.interceptors import Continuation
from penstock.protocol.address import Address
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.raft.metadata.image import MetadataImage

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]

LISTENER: ContextVar[str] = ContextVar("listener", default="")
"""The name of the listener of the call that is being handled. Empty for the main listener."""


def _address(image: MetadataImage, node_id: int, listener: str, protocol: str = "client") -> Address | None:
    node = image.nodes.get(node_id)
    return None if node is None else getattr(node.listener(listener), protocol)


def client_address(image: MetadataImage, node_id: int, listener: str) -> Address:
    """Return where the clients of a named listener find a node.

    A node without that listener gets a name that never resolves (RFC 6761). Every client shows it in its error.
    """
    return _address(image, node_id, listener) or Address(f"node-{node_id}-has-no-listener-{listener}.invalid", 1)


def readdressed(error: PenstockError, image: MetadataImage, listener: str) -> PenstockError:
    """Return the error with the listener's address of the leader or coordinator that it names."""
    node_id = error.metadata.get("leader") or error.metadata.get("coordinator")
    if not listener or not node_id or "host" not in error.metadata:
        return error
    host, port = client_address(image, int(node_id), listener)
    return PenstockError(error.reason, error.message, error.metadata | {"host": host, "port": str(port)})


def _names_node(descriptor: Any) -> bool:
    return all(name in descriptor.fields_by_name for name in ("node_id", "host", "port"))


@cache
def _may_have_address(descriptor: Any) -> bool:
    """Whether a type of message is or contains one with a node's address. The API has no recursive types."""
    inner = (field.message_type for field in descriptor.fields if field.message_type is not None)
    return descriptor is Status.DESCRIPTOR or _names_node(descriptor) or any(map(_may_have_address, inner))


def _readdress(message: Any, image: MetadataImage, listener: str) -> None:
    if isinstance(message, Status):
        error = from_status(message)
        if (rewritten := readdressed(error, image, listener)) is not error:
            message.CopyFrom(to_status(rewritten))
    elif _names_node(message.DESCRIPTOR):
        message.host, message.port = client_address(image, message.node_id, listener)
        if "kafka_address" in message.DESCRIPTOR.fields_by_name:
            message.kafka_address = str(_address(image, message.node_id, listener, "kafka") or "")
    else:
        for field, value in message.ListFields():
            if field.message_type is not None and _may_have_address(field.message_type):
                for inner in (value,) if isinstance(value, Message) else value:
                    _readdress(inner, image, listener)


def readdressed_response(response: Any, image: MetadataImage, listener: str) -> Any:
    """Return a copy of a response with the listener's addresses, or the response itself if it can have none."""
    if not listener or not isinstance(response, Message) or not _may_have_address(response.DESCRIPTOR):
        return response
    copy = type(response)()
    copy.CopyFrom(response)
    _readdress(copy, image, listener)
    return copy


class ReaddressingInterceptor(grpc.aio.ServerInterceptor):
    """An interceptor that readdresses what handlers return, yield and raise.

    It does not see what they write to their context. `Produce` and `Consume` call `readdressed` themselves.
    """

    def __init__(self, listeners: Mapping[int, str], image: Callable[[], MetadataImage]) -> None:
        """`listeners` has the listeners' names by port."""
        self._listeners, self._image = listeners, image

    async def intercept_service(
        self, continuation: Continuation, handler_call_details: grpc.HandlerCallDetails
    ) -> Handler | None:
        """Return the wrapped handler of the call, or None if the method does not exist."""
        handler = await continuation(handler_call_details)
        return None if handler is None else changed(handler, self._wrap)

    def _begin(self, context: Any) -> str:
        port = context.local_port() if isinstance(context, ServedCall) else passed_on_from(context.peer())
        listener = self._listeners.get(port, "")
        LISTENER.set(listener)
        return listener

    def _wrap(self, behavior: Any) -> Any:
        async def call(request: Any, context: Context) -> Any:
            listener = self._begin(context)
            try:
                return readdressed_response(await behavior(request, context), self._image(), listener)
            except PenstockError as error:
                raise readdressed(error, self._image(), listener) from None

        async def generate(request: Any, context: Context) -> AsyncIterator[Any]:
            listener = self._begin(context)
            try:
                async for response in behavior(request, context):
                    yield readdressed_response(response, self._image(), listener)
            except PenstockError as error:
                raise readdressed(error, self._image(), listener) from None

        return generate if inspect.isasyncgenfunction(behavior) else call
