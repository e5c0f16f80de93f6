"""Whom the client's calls are for. An address may lead to another node by now, also to one of another cluster.

A client stays with the first cluster that has answered: producer ids, offsets and versions mean nothing in another one.
Every call names that cluster. Only calls that no other node could answer name a node too. So the metadata can be read
at any address, however outdated the client's idea of who has it.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

import grpc

from penstock.client.errors import InvalidRequestError, UnavailableError
from penstock.client.network.failures import error_of_call
from penstock.client.network.final_status import failure_of
from penstock.protocol.addressee import (
    ASKING,
    CLUSTER_ID_KEY,
    CLUSTER_UUID_KEY,
    NODE_ID_KEY,
    OTHER_CLUSTER,
    OTHER_NODE,
    WRONG_ADDRESSEE,
    other_cluster,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

GONE_AFTER_S = 30.0
"""The cluster counts as gone when another one has had all bootstrap addresses for so long, and it has not answered."""
FOR_ONE_NODE = frozenset(
    f"/penstock.v1.{method}"
    for method in (
        "ProducerService/Produce",
        "ConsumerService/Consume",
        "ConsumerService/ListOffsets",
        "TopicService/TrimPartitions",
        "BackupService/RestoreBatches",
        "GroupService/Join",
        "GroupService/Heartbeat",
    )
)
"""The methods of leaders and coordinators. Their calls are for the node that advertises the channel's address."""

CallMetadata = tuple[tuple[str, str | bytes], ...]


def is_wrong_addressee(error: PenstockError) -> bool:
    """Whether a call has reached somebody else. It had no effect."""
    return error.metadata.get(WRONG_ADDRESSEE) in {OTHER_CLUSTER, OTHER_NODE}


def for_node(node_id: int, rpc: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Return `rpc` with calls that only this node serves. For those that a node answers about itself."""
    return lambda connection: partial(rpc(connection), node_id=node_id)


class KnownCluster:
    """The cluster of one client. Its id and its UUID are empty until they are known, and never change then."""

    def __init__(self, bootstrap: Sequence[str] = ()) -> None:
        self.cluster_id = ""
        self.cluster_uuid = ""
        self.named: CallMetadata = ((CLUSTER_UUID_KEY, ASKING),)
        """What calls say. Other threads may read it."""
        self._bootstrap = tuple(bootstrap)
        self._strangers: dict[str, tuple[float, float]] = {}
        """When another cluster has answered at an address first and last, since this one has answered anywhere."""

    def learn(self, cluster_id: str, cluster_uuid: str) -> bool:
        """Take what a node says of its cluster. Return False if that is another one."""
        pairs = ((self.cluster_id, cluster_id), (self.cluster_uuid, cluster_uuid))
        if any(known and said and known != said for known, said in pairs):
            return False
        self.cluster_id, self.cluster_uuid = (known or said for known, said in pairs)
        if self.cluster_id:
            self.named = ((CLUSTER_ID_KEY, self.cluster_id.encode()), (CLUSTER_UUID_KEY, self.cluster_uuid or ASKING))
        return True

    def has_answered(self) -> None:
        """Note that a call was served."""
        self._strangers.clear()

    def is_not_at(self, address: str, now_s: float) -> None:
        """Note that another cluster has answered there."""
        self._strangers[address] = (self._strangers.get(address, (now_s,))[0], now_s)

    def gone(self) -> InvalidRequestError | None:
        """Return the error for the application if waiting for the cluster seems to be in vain: see GONE_AFTER_S."""
        spans = [self._strangers.get(address) for address in self._bootstrap]
        if not spans or any(span is None or span[1] - span[0] < GONE_AFTER_S for span in spans):
            return None
        text = f"another cluster has {', '.join(self._bootstrap)} now: "
        return InvalidRequestError(Reason.INVALID_ARGUMENT, text + other_cluster(self.cluster_id, self.cluster_uuid))


class AddressedChannel:
    """A gRPC channel whose calls say whom they are for. Has what the client uses of grpc.aio.Channel."""

    def __init__(
        self, channel: grpc.aio.Channel, address: str, cluster: KnownCluster, node: Callable[[], int | None]
    ) -> None:
        """`node` returns the id of the node that has the address, if that is known."""
        self.is_misled = False
        """It has reached somebody else. gRPC stays there: it looks a name up only when it cannot connect."""
        self._channel = channel
        self._address = address
        self._cluster = cluster
        self._node = node
        self._calls: set[int] = set()
        """The identities of those that have not ended."""
        self._idle = asyncio.Event()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._channel, name)

    def unary_unary(self, method: str, *codec: Any, **named: Any) -> Callable[..., Any]:
        """Return a coroutine function that makes such calls. It also takes a `node_id`."""
        return partial(self._unary, method, self._channel.unary_unary(method, *codec, **named))

    def unary_stream(self, method: str, *codec: Any, **named: Any) -> Callable[..., Any]:
        """Return a function that makes such calls."""
        return partial(self._stream, method, self._channel.unary_stream(method, *codec, **named))

    def stream_stream(self, method: str, *codec: Any, **named: Any) -> Callable[..., Any]:
        """Return a function that makes such calls."""
        return partial(self._stream, method, self._channel.stream_stream(method, *codec, **named))

    async def idle(self) -> None:
        """Return when no call is under way."""
        while self._calls:
            self._idle.clear()
            await self._idle.wait()

    def check_cluster(self, cluster_id: str, cluster_uuid: str) -> None:
        """Take what an answer says of its cluster. Raises UnavailableError if that is another one.

        Nodes before 0.8 serve a call whomever it names.
        """
        cluster = self._cluster
        if not cluster.learn(cluster_id, cluster_uuid):
            text = other_cluster(cluster.cluster_id, cluster.cluster_uuid)
            error = UnavailableError(Reason.NOT_SERVING, text, {WRONG_ADDRESSEE: OTHER_CLUSTER})
            self._note(error)
            raise error

    def _named(self, method: str, node_id: int | None, metadata: Iterable[tuple[str, Any]] | None) -> CallMetadata:
        if node_id is None and method in FOR_ONE_NODE:
            node_id = self._node()
        node = () if node_id is None else ((NODE_ID_KEY, str(node_id)),)
        return (*self._cluster.named, *node, *(metadata or ()))

    async def _unary(
        self, method: str, invoke: Any, request: Any, *, node_id: int | None = None, **options: Any
    ) -> Any:
        call = invoke(request, metadata=self._named(method, node_id, options.pop("metadata", None)), **options)
        self._calls.add(id(call))
        try:
            answer = await call
        except grpc.aio.AioRpcError as failure:
            self._note(error_of_call(failure, write=False))
            raise
        finally:
            self._forget(call)
        self._cluster.has_answered()
        if not self._cluster.cluster_uuid:
            said = dict(iter(await call.trailing_metadata() or ()))
            self._cluster.learn(said.get(CLUSTER_ID_KEY, b"").decode(errors="replace"), said.get(CLUSTER_UUID_KEY, ""))
        return answer

    def _stream(self, method: str, invoke: Any, *request: Any, **options: Any) -> Any:
        call = invoke(*request, metadata=self._named(method, None, options.pop("metadata", None)), **options)
        self._calls.add(id(call))
        call.add_done_callback(self._on_stream_end)
        return call

    def _on_stream_end(self, call: Any) -> None:
        self._forget(call)
        if (failure := failure_of(call)) is not None:
            self._note(error_of_call(failure, write=False))

    def _forget(self, call: Any) -> None:
        self._calls.discard(id(call))
        self._idle.set()

    def _note(self, error: PenstockError) -> None:
        self.is_misled = self.is_misled or is_wrong_addressee(error)
        if error.metadata.get(WRONG_ADDRESSEE) == OTHER_CLUSTER:
            self._cluster.is_not_at(self._address, asyncio.get_running_loop().time())
