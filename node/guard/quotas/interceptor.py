"""Quotas for gRPC: finds the client to charge for a call, and throttles unary calls of clients above a quota.

Such a call is delayed until the client's earlier usage fits its quota. If that takes longer than the client's deadline,
the call is refused at once, with RetryInfo. Streams slow themselves down (node/services).
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Any

import grpc

from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.reauthorization import sleep_before_effect
from penstock.node.guard.quotas.meter import QuotaManager, QuotaMeter, timed
from penstock.node.guard.quotas.rules import CONSUMED, PRODUCED, REQUESTS
from penstock.node.guard.quotas.throttling import PATIENCE_S, THROTTLE_KEY, in_line, pause_of
from penstock.node.guard.quotas.usage import GRPC, caller_of
from penstock.node.network.loop_grpc.budgeted_call import set_aside
from penstock.node.network.origins import host_of
from penstock.protocol.limits import MAX_MESSAGE_BYTES
from penstock.v1.key_service_pb2 import AppendToKeyRequest, GetKeyHistoryRequest, GetKeysRequest
from penstock.v1.producer_service_pb2 import PublishRequest
from penstock.v1.queue_service_pb2 import SettleRequest, TakeRequest

if TYPE_CHECKING:
    Handler = grpc.RpcMethodHandler[Any, Any]
Context = grpc.aio.ServicerContext[Any, Any]


def meter_of(quotas: QuotaManager, context: Context) -> QuotaMeter:
    """Return the meter of a call's client. Called in its handler."""
    agents = [str(value) for key, value in context.invocation_metadata() or () if key == "user-agent"]
    user, client_id, peer = PERMISSIONS.get().identity.user, client_id_of(agents[0] if agents else ""), context.peer()
    return quotas.meter(user, client_id, caller_of(user, client_id, GRPC, host_of(peer), peer))


@contextmanager
def connected(quotas: QuotaManager, context: Context) -> Iterator[QuotaMeter]:
    """Yield the meter of a stream's client, which is listed as connected until the stream ends."""
    meter = meter_of(quotas, context)
    quotas.connected.add(meter)
    try:
        yield meter
    finally:
        quotas.connected.discard(meter)


def client_id_of(user_agent: str) -> str:
    """Return the client id: the user agent that the program has set, without the suffix that gRPC appends."""
    return " ".join(takewhile(lambda word: not (word.startswith("grpc-") and "/" in word), user_agent.split()))


class QuotaInterceptor(grpc.aio.ServerInterceptor):
    """The gRPC interceptor that throttles unary calls. It must come after the one that authenticates."""

    def __init__(self, quotas: QuotaManager) -> None:
        self._quotas = quotas

    async def intercept_service(
        self,
        continuation: Callable[[grpc.HandlerCallDetails], Awaitable[Handler | None]],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> Handler | None:
        """Return the handler, wrapped in a quota check if it is a unary method of Penstock's API."""
        handler = await continuation(handler_call_details)
        method = handler_call_details.method
        if handler is None or not handler.unary_unary:
            return handler
        if not method.startswith("/penstock."):  # health checks
            return handler
        call = partial(pay, self._quotas, handler.unary_unary)
        return grpc.unary_unary_rpc_method_handler(call, handler.request_deserializer, handler.response_serializer)


async def pay(quotas: QuotaManager, behavior: Any, request: Any, context: Context) -> Any:
    """Call a unary handler once the client's earlier usage fits its quotas. Raises THROTTLED."""
    if not (quotas.measures or quotas.table()):
        return await behavior(request, context)
    meter = meter_of(quotas, context)
    meter.count_request()
    reads = isinstance(request, GetKeysRequest | GetKeyHistoryRequest)
    if not (isinstance(request, TakeRequest | SettleRequest) and request.settlements):  # or job leases would expire
        await _wait(meter, context, _written_bytes(request), reads=reads)
    response = await timed(behavior(request, context), meter.charge_time)
    if reads:
        meter.charge(CONSUMED, len(response))  # it is serialized already
    return response


def _written_bytes(request: Any) -> int:
    if isinstance(request, AppendToKeyRequest):  # each record is stored with the key. No larger batch is accepted
        return min(request.ByteSize() + len(request.key) * max(0, len(request.records) - 1), MAX_MESSAGE_BYTES)
    return request.ByteSize() if isinstance(request, PublishRequest) else 0


async def _wait(meter: QuotaMeter, context: Context, published: int, *, reads: bool) -> None:
    """Wait until the client's earlier calls fit its quota, and report the delay to it. Raises THROTTLED.

    `published` is the number of bytes that this call writes. They also delay calls that arrive while it waits.
    """
    patience_s = min(PATIENCE_S, context.time_remaining() or PATIENCE_S)
    keys = (REQUESTS, PRODUCED) if published else (REQUESTS, CONSUMED) if reads else (REQUESTS,)
    pause_s = pause_of(meter, keys, patience_s)
    with in_line(meter, published) if published else nullcontext():
        if pause_s:
            context.set_trailing_metadata(((THROTTLE_KEY, str(round(1000 * pause_s))),))
            set_aside(context)
            await sleep_before_effect(pause_s)
