"""Makes sure that a call between nodes reaches the node that it is meant for, its callee (ADR 40).

An address may have been reused by another node, even one of another cluster. So every call on the peer listener names
the cluster and the node in its gRPC metadata, and any other node refuses it. Once a node knows its cluster's UUID, it
calls at paths with a prefix, which no server serves that does not check the names.

The UUID tells clusters of the same name (`cluster_id`) apart. A node may know only a prefix of it: nothing yet, or just
UPGRADED, which says that the cluster was founded without a UUID. The UUID is "complete" with its random part, and
"late" if such an older cluster has got it since (`raft.cluster_uuid`). Each node's Raft journal has a random id, too.
"""

from collections.abc import Callable, Generator, Iterable
from functools import lru_cache, partial, partialmethod
from typing import Any, NamedTuple, Self, cast

import grpc
from google.protobuf.message import DecodeError
from google.rpc.status_pb2 import Status

from penstock.internal.v1 import raft_pb2
from penstock.protocol.errors import PenstockError, from_status, to_status
from penstock.protocol.reasons import Reason
from penstock.protocol.stream_status import failure_of
from penstock.protocol.versions import FULL_STOP, OLDEST_VERSION
from penstock.raft.cluster_uuid import UPGRADED, is_complete, is_late, may_be_same, shown_journals

HEADER = "penstock-addressee-bin"
"""The key of the metadata with `raft_pb2.Addressee`. The wire's names say "addressee" for the callee."""
PATH_PREFIX = "/addressed."
"""Replaces the slash with which the path of a method begins."""
CONSENSUS_PATH = "/penstock.internal.v1.RaftService/Exchange"
CATCHING_UP_PATHS = frozenset(
    {
        CONSENSUS_PATH,
        "/penstock.internal.v1.ControllerService/Register",
        "/penstock.internal.v1.ControllerService/Heartbeat",
    }
)
"""The calls that a node needs to learn the UUID. A voter with a new journal gets the log only after registering."""
DETAILS_KEY = "grpc-status-details-bin"
"""Trailing metadata with google.rpc.Status."""
WRONG_CALLEE = "wrong_addressee"
"""A key in the metadata of the error with which a call is refused."""
SHOWN_CHARACTERS = 255
"""The maximum length at which a name from an unknown caller is shown."""

Metadata = tuple[tuple[str, bytes], ...]


class Callee(NamedTuple):
    """A node of a cluster, as it knows itself, or as a caller names it."""

    cluster_id: str
    cluster_uuid: str
    node_id: int
    journal_ids: frozenset[bytes] = frozenset()
    """The journal ids of the cluster's nodes, if it was founded without a UUID: see `raft.cluster_uuid`."""

    def __str__(self) -> str:
        known = f" ({self.cluster_uuid[:SHOWN_CHARACTERS]!r})" if is_complete(self.cluster_uuid) else ""
        return f"node {self.node_id} of cluster {self.cluster_id[:SHOWN_CHARACTERS]!r}{known}"


class CalleeMismatch(NamedTuple):
    """The reason why a node refuses a call that is not meant for it."""

    text: str
    is_stranger: bool = True
    """Whether the caller really means another node. If False, one of the two has yet to learn the cluster's UUID."""


@lru_cache(maxsize=1024)
def metadata_for(callee: Callee) -> Metadata:
    """Return the metadata of a call to this node."""
    cluster_id, cluster_uuid, node_id, journal_ids = callee
    sent_journal_ids = shown_journals(journal_ids) if cluster_uuid == UPGRADED else []
    named = raft_pb2.Addressee(
        cluster_id=cluster_id, cluster_uuid=cluster_uuid, node_id=node_id, journal_ids=sent_journal_ids
    )
    return ((HEADER, named.SerializeToString()),)


def path_for(callee: Callee, method: str) -> str:
    """Return the path at which to call a method of this node."""
    return PATH_PREFIX + method[1:] if is_complete(callee.cluster_uuid) else method


def method_of(path: str) -> str:
    """Return the method that a call at this path means."""
    return "/" + path.removeprefix(PATH_PREFIX) if path.startswith(PATH_PREFIX) else path


def refusal(own: Callee, method: str, metadata: Iterable[tuple[str, str | bytes]]) -> CalleeMismatch | None:
    """Return why the node `own` must refuse a call, or None if the call is for this node."""
    header = next((value for key, value in metadata if key == HEADER), None)
    # The usual case: the header is, byte for byte, the one that this node would write for itself.
    if header == metadata_for(own)[0][1]:
        return None
    if not isinstance(header, bytes):
        return CalleeMismatch(
            f"this is {own}, and the caller is no node, or runs a version before {OLDEST_VERSION}: {FULL_STOP}"
        )
    try:
        message = raft_pb2.Addressee.FromString(header)
    except DecodeError:
        return CalleeMismatch(f"this is {own}, and it cannot read whom the call is for")
    named = Callee(message.cluster_id, message.cluster_uuid, message.node_id, frozenset(message.journal_ids))
    return _mismatch(own, named, method)


def _mismatch(own: Callee, named: Callee, method: str) -> CalleeMismatch | None:
    if (named.cluster_id, named.node_id) != (own.cluster_id, own.node_id):
        return CalleeMismatch(f"this is {own}, but the call is for {named}")
    if _is_namesake(own, named, method):
        return CalleeMismatch(f"this is {own}, but the call is for {named}, another cluster of the same name")
    if named.cluster_uuid != own.cluster_uuid and not _is_catching_up(named, method):
        return CalleeMismatch(
            f"this is {own}, and it or the caller does not know the cluster's UUID yet", is_stranger=False
        )
    return None


def _is_namesake(own: Callee, named: Callee, method: str) -> bool:
    """Detect another cluster of the same name. Raft streams compare journal ids in their own two-way handshake."""
    if is_late(own.cluster_uuid) and named.cluster_uuid == UPGRADED and method != CONSENSUS_PATH:
        # Every older cluster begins as UPGRADED, so only a journal id in common shows that the caller is of this one.
        return own.journal_ids.isdisjoint(named.journal_ids)
    return not may_be_same(named.cluster_uuid, own.cluster_uuid)


def _is_catching_up(named: Callee, method: str) -> bool:
    """Return whether a call is needed to learn the cluster's UUID, and so is allowed although the UUIDs differ.

    A caller that knows the UUID may not use a controller that lacks it: that one is deposed, or of another cluster.
    """
    return method == CONSENSUS_PATH or (method in CATCHING_UP_PATHS and not is_complete(named.cluster_uuid))


def wrong_callee(text: str) -> PenstockError:
    """Return the error of a call that has reached the wrong node. Callers take it as "no effect, try again"."""
    return PenstockError(Reason.NOT_SERVING, text, {WRONG_CALLEE: "true"})


def _is_unserved(code: grpc.StatusCode, trailing: grpc.aio.Metadata | None) -> bool:
    """Return whether a call has ended at a server that does not serve its path."""
    return code is grpc.StatusCode.UNIMPLEMENTED and DETAILS_KEY not in dict(iter(trailing or ()))


def _is_refused(trailing: grpc.aio.Metadata | None) -> bool:
    """Return whether a call has ended with the error of `wrong_callee`."""
    details = dict(iter(trailing or ())).get(DETAILS_KEY)
    return isinstance(details, bytes) and WRONG_CALLEE in from_status(Status.FromString(details)).metadata


class _ErrorReportingUnaryCall:
    """A unary call of gRPC, whose errors are passed to `on_error` before the caller gets them."""

    def __init__(self, call: Any, on_error: Callable[[grpc.aio.AioRpcError], None]) -> None:
        self._call = call
        self._on_error = on_error

    def __getattr__(self, name: str) -> Any:
        return getattr(self._call, name)

    def __await__(self) -> Generator[Any, None, Any]:
        try:
            return (yield from self._call.__await__())
        except grpc.aio.AioRpcError as error:
            self._on_error(error)
            raise


class IdentityCheckedPeerChannel:
    """A gRPC channel whose calls name the current `callee`. It has the part of grpc.aio.Channel that nodes use.

    A server that does not serve a path with PATH_PREFIX is the wrong server, not a node that lacks a method.
    """

    def __init__(self, channel: grpc.aio.Channel, callee: Callable[[], Callee]) -> None:
        self.has_met_stranger = False
        """Whether the channel leads to the wrong node. gRPC resolves the name again only if it cannot connect."""
        self._channel = channel
        self._callee = callee
        self._streams: dict[Any, None] = {}  # the open streaming calls, as an ordered set
        self.get_state = channel.get_state
        self.wait_for_state_change = channel.wait_for_state_change
        self.channel_ready = channel.channel_ready

    def _method(self, kind: str, method: str, *codec: Any, **named_codec: Any) -> Callable[..., Any]:
        def call(*request: Any, metadata: Iterable[tuple[str, Any]] | None = None, **options: Any) -> Any:
            callee = self._callee()
            invoke = getattr(self._channel, kind)(path_for(callee, method), *codec, **named_codec)
            grpc_call = invoke(*request, metadata=(*metadata_for(callee), *(metadata or ())), **options)
            if kind == "unary_unary":
                return _ErrorReportingUnaryCall(grpc_call, partial(self._on_error, callee))
            self._streams[grpc_call] = None
            grpc_call.add_done_callback(partial(self._on_stream_end, callee))
            return grpc_call

        return call

    unary_unary = partialmethod(_method, "unary_unary")
    unary_stream = partialmethod(_method, "unary_stream")
    stream_stream = partialmethod(_method, "stream_stream")

    def _on_error(self, callee: Callee, error: grpc.aio.AioRpcError) -> None:
        self._note_end(callee, error.code(), error.trailing_metadata())
        if is_complete(callee.cluster_uuid) and _is_unserved(error.code(), error.trailing_metadata()):
            text = f"another program has the address of {callee}"
            details = grpc.aio.Metadata((DETAILS_KEY, to_status(wrong_callee(text)).SerializeToString()))
            raise grpc.aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), details, text) from error

    def _on_stream_end(self, callee: Callee, stream: Any) -> None:
        """Read the status at once: a write that fails would replace it."""
        self._streams.pop(stream, None)
        if (failure := failure_of(stream)) is not None:
            self._note_end(callee, failure.code(), failure.trailing_metadata())

    def _note_end(self, callee: Callee, code: grpc.StatusCode, trailing: grpc.aio.Metadata | None) -> None:
        if _is_refused(trailing) or (is_complete(callee.cluster_uuid) and _is_unserved(code, trailing)):
            self.has_met_stranger = True

    async def close(self, grace: float | None = None) -> None:
        """Cancel the streams at once, and the other calls after `grace` seconds.

        A stream does not end by itself, and before 1.83 gRPC may leave it open when its channel closes.
        """
        for stream in list(self._streams):
            stream.cancel()
        await self._channel.close(grace)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def addressed(channel: grpc.aio.Channel, callee: Callable[[], Callee]) -> grpc.aio.Channel:
    """Return an IdentityCheckedPeerChannel, cast to the type that stubs take. Closing it closes `channel`."""
    return cast("grpc.aio.Channel", IdentityCheckedPeerChannel(channel, callee))
