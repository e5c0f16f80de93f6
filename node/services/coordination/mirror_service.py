"""MirrorService: the gRPC calls by which a mirror process copies topics and group offsets from another cluster.

Batches are appended to this node's partitions. Offsets go to their group's coordinator. The mirror's progress in each
partition (its "state") goes to one group coordinator, which keeps all states.
"""

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import accumulate

import grpc
from google.protobuf.message import Message

from penstock.internal.v1 import data_pb2 as twin
from penstock.node.cluster.forwarding import Effect, Forwarder
from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.coordinators.group.mirrors.states import MIRRORS_KEY
from penstock.node.coordinators.group.mirrors.status import mirror_status
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import CLUSTER_NAME
from penstock.node.guard.access.service_logins import ServiceLoginTable
from penstock.node.process.clock import wall_ms
from penstock.node.requests.copied_batches import CopiedBatchWriter
from penstock.node.services.coordination.access_copy_service import AccessCopyService
from penstock.node.services.coordination.router import DEFAULT_TIMEOUT_S, CoordinatorRequestRouter, CoordinatorRpcSpec
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.paging import encode_token, page
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_MIRROR_PARTITIONS, MAX_REQUEST_BATCHES
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.mirrors import mirrored_topics
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.access_service_pb2 import (
    OPERATION_DESCRIBE,
    OPERATION_READ,
    OPERATION_WRITE,
    RESOURCE_TYPE_CLUSTER,
    RESOURCE_TYPE_TOPIC,
)
from penstock.v1.mirror_service_pb2_grpc import MirrorServiceStub

SERVICE = "penstock.v1.MirrorService"
WAIT_SHARE = 0.8
"""Share of a call's time for waiting. The rest is for the answer."""
PAGE_PARTITIONS = 2_000
"""The maximum number of partitions in a page. A page always has at least one topic."""
_COPY_OFFSETS = CoordinatorRpcSpec("CopyOffsets", Effect.UNREPEATABLE, creates=True)
_UPDATE = CoordinatorRpcSpec("UpdateMirrorState", Effect.IDEMPOTENT, creates=True)
_LIST = CoordinatorRpcSpec("ListMirrors", Effect.NONE)


class MirrorService:
    """The gRPC handlers for mirrors.

    `forwarder` is None for the peer listener itself, which forwards nothing.
    """

    def __init__(
        self,
        batches: CopiedBatchWriter,
        coordinators: LocalGroupCoordinators,
        reader: MetadataReader,
        forwarder: Forwarder | None,
        access: AccessCopyService,
        logins: ServiceLoginTable,
    ) -> None:
        self._access = access
        self._logins = logins
        self._sees_callers = forwarder is not None
        self._batches = batches
        self._coordinators = coordinators
        self._reader = reader
        self._groups = CoordinatorRequestRouter(coordinators, lambda one: one.group_id, MirrorServiceStub, forwarder)
        self._states = CoordinatorRequestRouter(coordinators, lambda _: MIRRORS_KEY, MirrorServiceStub, forwarder)

    async def copy_batches(self, request: twin.CopyBatchesRequest, context: Context) -> pb.CopyBatchesResponse:
        """Append batches and move log starts. Each partition has its own result."""
        _check_partitions(request.partitions)
        if (count := sum(len(one.batches) for one in request.partitions)) > MAX_REQUEST_BATCHES:
            text = f"the request has {count} batches, the limit is {MAX_REQUEST_BATCHES}: send several requests"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        image = await self._reader.at_least(request.min_metadata_version, context)
        _check_access(OPERATION_WRITE, request.partitions, image)
        timeout_s = min(DEFAULT_TIMEOUT_S, WAIT_SHARE * (context.time_remaining() or DEFAULT_TIMEOUT_S))
        return pb.CopyBatchesResponse(results=await self._batches.copy(request.partitions, timeout_s))

    async def copy_offsets(self, request: pb.CopyOffsetsRequest, context: Context) -> pb.CopyOffsetsResponse:
        """Set committed offsets, at the group's coordinator."""
        _check_count(len(request.offsets))
        image = await self._reader.at_least(request.min_metadata_version, context)
        _check_access(OPERATION_READ, request.offsets, image)
        return await self._groups.answer(_COPY_OFFSETS, request, context, lambda here, _: here.copy_offsets(request))

    async def update_mirror_state(
        self, request: pb.UpdateMirrorStateRequest, context: Context
    ) -> pb.UpdateMirrorStateResponse:
        """Merge and return states, at their coordinator."""

        async def here(coordinator: GroupCoordinator, timeout_s: float) -> pb.UpdateMirrorStateResponse:
            results = await coordinator.mirrors.update(request.partitions, WAIT_SHARE * timeout_s)
            return pb.UpdateMirrorStateResponse(results=results)

        _check_partitions(request.partitions)
        image = await self._reader.at_least(request.min_metadata_version, context)
        _check_access(OPERATION_WRITE, request.partitions, image)
        if not request.partitions:
            return pb.UpdateMirrorStateResponse()
        response = await self._states.answer(_UPDATE, request, context, here)
        if self._sees_callers:
            outcomes = zip(request.partitions, response.results, strict=False)
            reported = {
                one.topic_id
                for one, result in outcomes
                if one.state.HasField("progress") and not result.HasField("error")
            }
            self._logins.note(reported, PERMISSIONS.get().identity)
        return response

    async def list_mirrors(self, request: pb.ListMirrorsRequest, context: Context) -> pb.ListMirrorsResponse:
        """Choose a page of the topics that the caller may see, and ask the coordinator of the states about them."""
        image = await self._reader.at_least(request.min_metadata_version, context)
        page_topics, token = _page(request, image)
        with_partitions = request.include_partitions
        with_details = request.include_access_details and PERMISSIONS.get().may(
            OPERATION_DESCRIBE, RESOURCE_TYPE_CLUSTER, CLUSTER_NAME
        )
        if not page_topics or self._coordinators.topic is None:  # nothing was ever reported
            topics = [mirror_status(topic, {}, wall_ms(), with_partitions=with_partitions) for topic in page_topics]
            return pb.ListMirrorsResponse(topics=topics, next_page_token=token)

        async def here(coordinator: GroupCoordinator, _: float) -> pb.ListMirrorsResponse:
            describe = partial(
                coordinator.mirrors.describe, with_partitions=with_partitions, with_access_details=with_details
            )
            return pb.ListMirrorsResponse(topics=map(self._logins.explained, map(describe, page_topics)))

        page_request = pb.ListMirrorsRequest(
            topics=[topic.name for topic in page_topics],
            include_partitions=with_partitions,
            include_access_details=with_details,
            page_size=len(page_topics),
            min_metadata_version=image.version,
        )
        response = await self._states.answer(_LIST, page_request, context, here)
        response.next_page_token = response.next_page_token or token  # the coordinator may know of more partitions
        return response

    async def read_access(self, request: pb.ReadAccessRequest, context: Context) -> pb.ReadAccessResponse:
        """Return the users and ACLs, for a mirror whose source this cluster is."""
        return await self._access.read(self._reader, request, context)

    async def copy_access(self, request: pb.CopyAccessRequest, context: Context) -> pb.CopyAccessResponse:
        """Bring the copies of a source's users and ACLs in step with it."""
        return await self._access.copy(self._reader, request, context)

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the service for the client listener. `twin` has the public messages, with batches as bytes."""
        unary = grpc.unary_unary_rpc_method_handler
        handlers: dict[str, grpc.RpcMethodHandler[Message, Message]] = {
            "CopyBatches": unary(self.copy_batches, twin.CopyBatchesRequest.FromString, _serialized),
            "ReadAccess": unary(self.read_access, pb.ReadAccessRequest.FromString, _serialized),
            "CopyAccess": unary(self.copy_access, pb.CopyAccessRequest.FromString, _serialized),
        }
        return grpc.method_handlers_generic_handler(SERVICE, handlers | self._routed())

    def peer_handler(self) -> grpc.GenericRpcHandler:
        """Return the calls that other nodes forward."""
        return grpc.method_handlers_generic_handler(SERVICE, self._routed())

    def _routed(self) -> dict[str, grpc.RpcMethodHandler[Message, Message]]:
        unary = grpc.unary_unary_rpc_method_handler
        return {
            _COPY_OFFSETS.name: unary(self.copy_offsets, pb.CopyOffsetsRequest.FromString, _serialized),
            _UPDATE.name: unary(self.update_mirror_state, pb.UpdateMirrorStateRequest.FromString, _serialized),
            _LIST.name: unary(self.list_mirrors, pb.ListMirrorsRequest.FromString, _serialized),
        }


def _serialized(message: Message) -> bytes:
    return message.SerializeToString()


def _check_count(count: int) -> None:
    if count > MAX_MIRROR_PARTITIONS:
        text = f"the request has {count} partitions, the limit is {MAX_MIRROR_PARTITIONS}: send several requests"
        raise PenstockError(Reason.INVALID_ARGUMENT, text)


def _check_partitions(items: Sequence[twin.CopiedBatches | pb.MirrorStateUpdate]) -> None:
    _check_count(len(items))
    if len({(item.topic_id, item.partition) for item in items}) < len(items):
        raise PenstockError(Reason.INVALID_ARGUMENT, "the request names a partition twice")


def _check_access(
    operation: int, items: Iterable[twin.CopiedBatches | pb.MirrorStateUpdate | pb.CopiedOffset], image: MetadataImage
) -> None:
    """Check the rights to the topics again: when the call began, this node may not have known them."""
    permissions = PERMISSIONS.get()
    for topic_id in () if permissions.is_open else dict.fromkeys(item.topic_id for item in items):
        if (topic := image.topics.get(topic_id)) is not None:
            permissions.check(operation, RESOURCE_TYPE_TOPIC, topic.name, topic_id.hex())


def _page(request: pb.ListMirrorsRequest, image: MetadataImage) -> tuple[list[TopicInfo], str]:
    """Return the topics of the page, and the token of the next one."""
    may_describe, requested_names = (
        partial(PERMISSIONS.get().may, OPERATION_DESCRIBE, RESOURCE_TYPE_TOPIC),
        set(request.topics),
    )
    topics = {
        one.name: one
        for one in mirrored_topics(image)
        if (not requested_names or one.name in requested_names) and may_describe(one.name)
    }
    names, token = page(list(topics), request.page_size, request.page_token)
    if request.include_partitions:
        totals = accumulate(len(topics[name].partitions) for name in names)
        fitting = max(1, sum(total <= PAGE_PARTITIONS for total in totals))
        if fitting < len(names):
            names, token = names[:fitting], encode_token(names[fitting - 1])
    return [topics[name] for name in names], token
