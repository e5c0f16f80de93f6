"""Keeps a client's calls from reaching the wrong node or cluster, as can happen when addresses are reused.

A client stays with its cluster until that is gone. Then it "starts afresh": it drops its producer ids, offsets and
metadata versions, which mean nothing in another cluster, or in one that was rolled back. A client that cannot drop all
of them never switches.

Every call carries the cluster's identity. It also carries a node id only if no other node could answer it. So the
metadata can be read at any address, even if the client is wrong about which node has that address.

The client sends ASKING in place of the cluster's UUID while it knows none.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

import grpc

from penstock.client import clock
from penstock.client.errors import UnavailableError
from penstock.client.network.advertised import NodeAddressOf, as_advertised
from penstock.client.network.channels import ClientChannel
from penstock.client.network.failures import error_of_call, within
from penstock.protocol.callee import (
    ASKING,
    CLUSTER_ID_KEY,
    CLUSTER_UUID_KEY,
    FORWARD_KEY,
    NODE_ID_KEY,
    OTHER_CLUSTER,
    OTHER_NODE,
    SUCCESSOR,
    WENT_BACK,
    WRONG_CALLEE,
    other_cluster,
)
from penstock.protocol.calls import status_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.stream_status import failure_of
from penstock.v1.cluster_service_pb2 import ClusterMetadata, GetMetadataResponse

GONE_AFTER_S = 15.0
"""The client's cluster counts as gone when it has not answered, and another one has answered at over half the bootstrap
addresses, for this long. This is half of an admin call's default timeout, so that the call can still be served."""
LONGEST_GAP_S = 10.0
"""The time between two refusals counts towards GONE_AFTER_S only if it is at most this long. A call needs less than
this to try some dead addresses."""
FOR_ONE_NODE = frozenset(
    f"/penstock.v1.{method}"
    for method in (
        "ProducerService/Produce",
        "ConsumerService/Consume",
        "ConsumerService/ListOffsets",
        "TopicService/TrimPartitions",
        "BackupService/RestoreBatches",
        "BackupService/DescribeTier",
        "BackupService/AttachTier",
        "RestorePointService/PauseCommits",
        "RestorePointService/ResumeCommits",
        "RestorePointService/ListTransactionalOffsets",
        "RestorePointService/DescribeLogEnds",
        "MirrorService/CopyBatches",
        "GroupService/Join",
        "GroupService/Heartbeat",
    )
)
"""The methods of leaders and coordinators. Their calls are for the node that advertises the channel's address."""

type CallMetadata = tuple[tuple[str, str | bytes], ...]
_LOG = logging.getLogger("penstock.client")


class ClusterGoneError(UnavailableError):
    """The client has started afresh. A call that was begun for the former cluster is not sent to the next one."""


def is_wrong_callee(error: PenstockError) -> bool:
    """Whether a call has reached another node or cluster than it was meant for. It then had no effect."""
    return error.metadata.get(WRONG_CALLEE) in {OTHER_CLUSTER, OTHER_NODE}


def for_node(node_id: int, rpc: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap `rpc` so that only this node serves its calls. This is for calls that a node answers about itself."""
    return lambda connection: partial(rpc(connection), node_id=node_id)


def forwarded(rpc: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap the result of `for_node` so that any other node forwards its calls to that node."""
    return lambda connection: partial(rpc(connection), metadata=((FORWARD_KEY, "true"),))


class ClusterIdentityGuard:
    """The id and UUID of a client's cluster. Once known, they change only if the client starts afresh (ADR 40)."""

    def __init__(self, bootstrap: Sequence[str] = (), address_of: NodeAddressOf = as_advertised) -> None:
        self.address_of = address_of
        self.cluster_id = ""
        self.cluster_uuid = ""
        """The cluster's UUID, or empty while it is not known."""
        self.addresses: tuple[str, ...] = ()
        """The addresses of the cluster's nodes, in the last metadata."""
        self.named: CallMetadata = ((CLUSTER_UUID_KEY, ASKING),)
        """The call metadata that names the cluster. Other threads may read it."""
        self.on_gone: list[Callable[[PenstockError], None]] = []
        """Callbacks that drop their state of the former cluster. Each gets the error for what was in progress."""
        self.may_start_afresh = True
        """False for a producer with transactions or schemas: their ids are valid only in this cluster."""
        self._bootstrap = tuple(bootstrap)
        self.fresh_starts = 0
        """How often the client has started afresh. A call notes this count when it begins, to detect a switch."""
        self._went_back = False  # whether a rollback caused the last fresh start
        self._successors: set[str] = set()  # the UUIDs that `follow` has seen
        self._strangers: dict[str, tuple[float, float]] = {}
        """For each address: how long and until when another cluster has answered there, since ours last answered."""

    @property
    def is_missed(self) -> bool:
        """Whether another cluster has answered somewhere, and this one nowhere since."""
        return bool(self._strangers)

    def learn(self, cluster_id: str, cluster_uuid: str) -> bool:
        """Learn the cluster's identity from metadata. Return False if it is, or may be, another cluster."""
        if self.cluster_uuid not in {"", cluster_uuid} or self.cluster_id not in {"", cluster_id}:
            return False
        self.cluster_id, self.cluster_uuid = cluster_id, cluster_uuid
        self.named = ((CLUSTER_ID_KEY, cluster_id.encode()), (CLUSTER_UUID_KEY, cluster_uuid or ASKING))
        return True

    def may_be(self, other: ClusterIdentityGuard) -> bool:
        """Return False if the two clients are known to have different clusters."""
        is_same = (self.cluster_id, self.cluster_uuid) == (other.cluster_id, other.cluster_uuid)
        return is_same or not (self.cluster_uuid and other.cluster_uuid)

    def has_answered(self) -> None:
        """Note that one of the cluster's nodes has answered, even if with an error."""
        self._strangers.clear()

    def is_not_at(self, address: str, now_s: float) -> None:
        """Note that another cluster has answered at this address."""
        seen_s, last_s = self._strangers.get(address, (0.0, now_s))
        self._strangers[address] = (seen_s + (now_s - last_s if now_s - last_s <= LONGEST_GAP_S else 0), now_s)

    def is_gone(self, tried: Iterable[str]) -> bool:
        """Return whether to give the cluster up, after a call has just tried these addresses: see GONE_AFTER_S."""
        spans = [self._strangers.get(address) for address in self._bootstrap]
        taken_over = sum(span is not None and span[0] >= GONE_AFTER_S for span in spans)
        # Another cluster has a majority of the bootstrap addresses, and the call has tried every known node.
        return 2 * taken_over > len(spans) and set(tried).issuperset(self.addresses)

    def was_sought_at(self, tried: Iterable[str]) -> None:
        """Note that a call has tried these addresses in vain. If the cluster is gone, start afresh.

        The client then adopts the next cluster that answers at a bootstrap address.
        """
        if not self.is_gone(tried):
            return
        self._strangers.clear()
        if not self.may_start_afresh:
            _LOG.error("%s. A producer with transactions or schemas stays with its own: open it again", self._where())
            return
        self._went_back = False
        _LOG.warning("%s. The former one was %r (%s)", self._gone().message, self.cluster_id, self.cluster_uuid)
        self.cluster_id, self.cluster_uuid, self.addresses = "", "", ()
        self.named = ((CLUSTER_UUID_KEY, ASKING),)
        self._start_afresh()

    def note_rollback(self, fresh_starts: int, *, is_proved: bool) -> None:
        """Start afresh if the cluster has provably lost data, and the count `fresh_starts` is still current."""
        if is_proved and fresh_starts == self.fresh_starts:
            self._went_back = True
            _LOG.error("%s", self._gone().message)
            self._start_afresh()

    def follow(self, successor: str) -> None:
        """Start afresh, once, with the cluster that a forced recovery has made of this one. `successor` is its UUID."""
        if successor not in self._successors:
            self._successors.add(successor)
            if self.may_start_afresh:
                self.cluster_uuid = ""
                self.learn(self.cluster_id, successor)
            self.note_rollback(self.fresh_starts, is_proved=True)

    def _start_afresh(self) -> None:
        self.fresh_starts += 1
        for drop in self.on_gone:
            drop(self._gone())

    def only_here(self, rpc: Callable[[Any], Any]) -> Callable[[Any], Any]:
        """Return `rpc` for the present cluster: it raises ClusterGoneError once the client has started afresh."""
        fresh_starts = self.fresh_starts

        def checked(connection: Any) -> Any:
            if fresh_starts != self.fresh_starts or (self._went_back and not self.may_start_afresh):
                raise self._gone()
            return rpc(connection)

        return checked

    @contextmanager
    def unchanged(self) -> Iterator[None]:
        """Enclose the reads before a change. Raises ClusterGoneError if the client has started afresh during them."""
        fresh_starts = self.fresh_starts
        yield
        if fresh_starts != self.fresh_starts:
            raise self._gone()

    def _where(self) -> str:
        return f"the client's cluster is not found, and another one answers at {', '.join(self._bootstrap)}"

    def _gone(self) -> ClusterGoneError:
        if self._went_back:
            advice = "the client starts over" if self.may_start_afresh else "open this client again"
            how = "by a forced recovery, and may have" if self._successors else "as on snapshots of its disks, and has"
            text = f"the cluster went back in time, {how} lost later records: {advice}"
            return ClusterGoneError(Reason.NOT_SERVING, text, {WENT_BACK: "true"})
        return ClusterGoneError(Reason.NOT_SERVING, f"{self._where()}: the client starts over with that one")


class ClusterBoundChannel:
    """A gRPC channel whose calls name their cluster and node. It has what the client uses of grpc.aio.Channel."""

    def __init__(
        self, channel: grpc.aio.Channel, address: str, cluster: ClusterIdentityGuard, node: Callable[[], int | None]
    ) -> None:
        """`node` returns the id of the node that has the address, if that is known."""
        self.is_misled = False
        """Whether the channel has reached the wrong node. gRPC resolves the name again only if it cannot connect."""
        self.wrong_node = ""
        """The error message of another node of the cluster, if that node was reached instead."""
        self._channel = channel
        self._finalizer = channel.finalizer() if isinstance(channel, ClientChannel) else None
        self._address = address
        self._cluster = cluster
        self._node = node
        self._calls: set[int] = set()
        """The identities of the calls that have not ended."""
        self._idle = asyncio.Event()

    @property
    def is_behind(self) -> bool:
        """See ClientChannel. grpcio reads in threads of its own, so its channels never are."""
        return isinstance(self._channel, ClientChannel) and self._channel.is_behind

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

    def check_cluster(self, metadata: ClusterMetadata) -> None:
        """Learn the cluster's identity from metadata. Raises UnavailableError if it is another cluster."""
        self._learn(metadata.cluster_id, metadata.cluster_uuid)
        address_of = self._cluster.address_of
        self._cluster.addresses = tuple(address_of(one.node_id, one.host, one.port) for one in metadata.brokers)
        self._cluster.has_answered()

    def _learn(self, cluster_id: str, cluster_uuid: str) -> None:
        cluster = self._cluster
        if not cluster.learn(cluster_id, cluster_uuid):
            text = other_cluster(cluster.cluster_id, cluster.cluster_uuid)
            error = UnavailableError(Reason.NOT_SERVING, text, {WRONG_CALLEE: OTHER_CLUSTER})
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
        needs_identity = not self._cluster.cluster_uuid
        # grpcio computes deadlines from time.time. If the program has changed that, the client times the call itself.
        is_misdated = not isinstance(self._channel, ClientChannel) and clock.is_set()
        timeout_s = options.pop("timeout", None) if is_misdated else None
        call = invoke(request, metadata=self._named(method, node_id, options.pop("metadata", None)), **options)
        self._calls.add(id(call))
        try:
            answer = await (call if timeout_s is None else within(timeout_s, call))
        except grpc.aio.AioRpcError as failure:
            self._failed(failure)
            raise
        finally:
            self._forget(call)
        if isinstance(answer, GetMetadataResponse):
            self.check_cluster(answer.metadata)
            return answer
        if needs_identity:
            self._take_trailers(dict(iter(await call.trailing_metadata() or ())))
        self._cluster.has_answered()
        return answer

    def _take_trailers(self, trailers: dict[str, Any]) -> None:
        """Learn the cluster's identity from a call's trailers."""
        cluster_id, cluster_uuid = (
            trailers.get(CLUSTER_ID_KEY, b"").decode(errors="replace"),
            trailers.get(CLUSTER_UUID_KEY),
        )
        if cluster_uuid:
            self._learn(cluster_id, cluster_uuid)

    def _stream(self, method: str, invoke: Any, *request: Any, **options: Any) -> Any:
        call = invoke(*request, metadata=self._named(method, None, options.pop("metadata", None)), **options)
        self._calls.add(id(call))
        call.add_done_callback(self._on_stream_end)
        return call

    def _on_stream_end(self, call: Any) -> None:
        self._forget(call)
        if (failure := failure_of(call)) is not None:
            self._failed(failure)

    def _failed(self, failure: grpc.aio.AioRpcError) -> None:
        status = status_of(failure)
        if status is not None and status.details:  # otherwise the error came from gRPC, not from a node
            self._note(error_of_call(failure, write=False))

    def _forget(self, call: Any) -> None:
        self._calls.discard(id(call))
        self._idle.set()

    def _note(self, error: PenstockError) -> None:
        """Record what a node's error reveals: a wrong node, another cluster, or a successor of the cluster."""
        self.is_misled = self.is_misled or is_wrong_callee(error)
        if error.metadata.get(WRONG_CALLEE) == OTHER_NODE:
            self.wrong_node = error.message
        if SUCCESSOR in error.metadata:
            self._cluster.follow(error.metadata[SUCCESSOR])
        if error.metadata.get(WRONG_CALLEE) == OTHER_CLUSTER:
            self._cluster.is_not_at(self._address, asyncio.get_running_loop().time())
        else:
            self._cluster.has_answered()
