"""KeyService: the gRPC API for reads and conditional appends by key. It checks the requests, on any node."""

from collections.abc import Awaitable, Callable

import grpc

from penstock.node.partitions.replication.events import HIGHEST_OFFSET
from penstock.node.process.clock import loop_s
from penstock.node.requests.keys.calls import LONGEST_CALL_S
from penstock.node.requests.keys.reader import KeyReader, check_indexed, in_several
from penstock.node.requests.locator import PartitionLocator, partition_of_topic
from penstock.node.services.records.key_appends import KeyAppendRouter
from penstock.node.services.records.key_fast_path import KeyReadFastPath
from penstock.node.services.records.publish_calls import deadline_of
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.keys import partition_of
from penstock.protocol.limits import DEFAULT_HISTORY_RECORDS, MAX_HISTORY_RECORDS, MAX_KEYS_BYTES, MAX_READ_KEYS
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import TopicInfo
from penstock.v1 import key_service_pb2 as pb

SERVICE = "penstock.v1.KeyService"

_Request = pb.GetKeysRequest | pb.GetKeyHistoryRequest | pb.AppendToKeyRequest


class KeyService:
    """The gRPC handlers. They return serialized responses."""

    def __init__(
        self,
        locator: PartitionLocator,
        reader: KeyReader,
        appends: KeyAppendRouter,
        catch_up: Callable[[], Awaitable[None]],
        fast_path: KeyReadFastPath | None,
    ) -> None:
        """`catch_up` returns when this node has the latest metadata. Without `fast_path`, each call has a handler."""
        self._fast_path = fast_path
        self._locator, self._reader, self._appends, self._catch_up = locator, reader, appends, catch_up

    async def get_keys(self, request: pb.GetKeysRequest, context: Context) -> bytes:
        """Return the latest record of each key."""
        if not 0 < len(request.keys) <= MAX_READ_KEYS:
            text = f"the request has {len(request.keys)} keys, but must have 1 to {MAX_READ_KEYS}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        if self._fast_path is not None:
            self._fast_path.authorize_further(request, context)
        topic, partition = await self._topic_of(request), request.partition if request.HasField("partition") else None
        response = await self._reader.latest(topic, request.keys[:], partition, _deadline_of(context))
        if self._fast_path is not None:
            self._fast_path.note_size(request, response, context)
        return response

    async def get_key_history(self, request: pb.GetKeyHistoryRequest, context: Context) -> bytes:
        """Return a page of a key's records."""
        if request.max_records > MAX_HISTORY_RECORDS:
            text = f"max_records is {request.max_records}, the limit is {MAX_HISTORY_RECORDS}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        if request.from_offset < 0:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"from_offset {request.from_offset} is negative")
        topic, key, deadline_s = await self._topic_of(request), request.key, _deadline_of(context)
        partition = request.partition if request.HasField("partition") else await self._find(topic, key, deadline_s)
        span, limit = range(request.from_offset, HIGHEST_OFFSET), request.max_records or DEFAULT_HISTORY_RECORDS
        records, rest = await self._reader.history(
            topic, partition, key, span, limit, newest_first=False, deadline_s=deadline_s
        )
        response = pb.GetKeyHistoryResponse(
            records=records, partition=partition, next_offset=rest.start if rest else None
        )
        return response.SerializeToString()

    async def _find(self, topic: TopicInfo, key: bytes, deadline_s: float) -> int:
        """Return the one partition that has a key's records, or else the one that its hash names."""
        partitions: list[int] = []
        if await self._reader.strays(topic, key, deadline_s):
            partitions = await self._reader.partitions_of(topic, key, deadline_s)
        if len(partitions) > 1:
            raise in_several(topic, partitions)
        return partitions[0] if partitions else partition_of(key, len(topic.partitions))

    async def append_to_key(self, request: pb.AppendToKeyRequest, context: Context) -> bytes:
        """Append records of one key if it is unchanged."""
        if request.expected_offset < 0:
            text = f"expected_offset {request.expected_offset} is negative: leave it out if the key must be absent"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        return await self._appends.append(await self._topic_of(request), request, _deadline_of(context))

    async def _topic_of(self, request: _Request) -> TopicInfo:
        size = sum(map(len, request.keys[:])) if isinstance(request, pb.GetKeysRequest) else len(request.key)
        if size > MAX_KEYS_BYTES:
            text = f"the request has {size} bytes of keys, the limit is {MAX_KEYS_BYTES}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        topic = self._locator.topic_named(request.topic)
        if not topic.config.key_index:
            await self._catch_up()  # the caller may just have set it, at another node
            check_indexed(topic := self._locator.topic_named(request.topic))
        partition_of_topic(topic, request.partition)
        return topic

    def handler(self) -> grpc.GenericRpcHandler:
        """Return the service for a server."""
        unary = grpc.unary_unary_rpc_method_handler
        return grpc.method_handlers_generic_handler(
            SERVICE,
            {
                "GetKeys": unary(self.get_keys, pb.GetKeysRequest.FromString, None),
                "GetKeyHistory": unary(self.get_key_history, pb.GetKeyHistoryRequest.FromString, None),
                "AppendToKey": unary(self.append_to_key, pb.AppendToKeyRequest.FromString, None),
            },
        )


def _deadline_of(context: Context) -> float:
    return min(deadline_of(context.time_remaining()), loop_s() + LONGEST_CALL_S)
