"""Sends the calls of workers and operators to a queue's coordinator, on this node or another. Loop thread only.

A queue is Kafka's share group: workers lease its records as jobs, and settle (acknowledge) each one. A call is
forwarded at most once. ACLs and quotas are checked before, by the protocol's own handlers.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any

from google.protobuf.message import Message

from penstock.internal.v1 import queues_pb2 as pb
from penstock.node.cluster.forwarding import COORDINATOR_MOVES, MOVING_S, Effect, Forwarder, Owner, after_write
from penstock.node.cluster.multiplexer import LateAnswer, MultiplexClient, MultiplexedHandler
from penstock.node.coordinators.queue import administration, holds
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.local_coordinators import LocalQueueCoordinators
from penstock.node.coordinators.queue.messages import (
    WorkerRequest,
    WorkerResponse,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    putting_back,
    unknown_queue,
)
from penstock.node.process.clock import loop_s
from penstock.node.requests.queues.settings import settings_message
from penstock.protocol.errors import PenstockError, to_status
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import NO_LEADER, queues_index
from penstock.raft.metadata.queues import QueueInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import queue_service_pb2 as v1

NEWS_S = 2.0
"""How long to wait for metadata that another node has."""
WORK, SUMMARIZE = "QueueWork", "SummarizeQueues"
_MOVING = COORDINATOR_MOVES | {Reason.METADATA_BEHIND}
"""The errors after which a call is retried, for up to MOVING_S: the coordinator is moving to another node."""


class QueueMethod[Request: Message, Response: Message]:
    """A call for the coordinator of the queue that its request names."""

    def __init__(
        self,
        types: tuple[type[Request], type[Response]],
        handler: Callable[[QueueCoordinator, Request, float], Awaitable[Response]],
        effect: Effect = Effect.NONE,
    ) -> None:
        self.request_type, self.response_type = types
        self.name = self.request_type.__name__.removesuffix("Request")
        self.handler = handler
        self.effect = effect
        """Whether the call changes anything, and so whether it may be repeated after an unknown outcome."""


DESCRIBE = QueueMethod((v1.DescribeQueueRequest, v1.DescribeQueueResponse), administration.describe)
LIST_LEASES = QueueMethod((v1.ListLeasesRequest, v1.ListLeasesResponse), administration.list_leases)
PURGE = QueueMethod((v1.PurgeQueueRequest, v1.PurgeQueueResponse), administration.purge, Effect.IDEMPOTENT)
RESET = QueueMethod((v1.ResetQueueRequest, v1.ResetQueueResponse), administration.reset, Effect.UNREPEATABLE)
RETRY = QueueMethod((v1.RetryJobsRequest, v1.RetryJobsResponse), administration.retry, Effect.UNREPEATABLE)
CHANGE = QueueMethod((v1.ChangeJobsRequest, v1.ChangeJobsResponse), administration.change_jobs, Effect.UNREPEATABLE)
READ_STATE = QueueMethod((v1.ReadQueueStateRequest, v1.ReadQueueStateResponse), administration.read_state)
RESTORE_STATE = QueueMethod(
    (v1.RestoreQueueStateRequest, v1.RestoreQueueStateResponse), administration.restore_state, Effect.IDEMPOTENT
)
COPY_STATE = QueueMethod((v1.CopyQueueStateRequest, v1.CopyQueueStateResponse), administration.copy, Effect.IDEMPOTENT)
CHECK_UNUSED = QueueMethod((v1.DeleteQueueRequest, v1.DeleteQueueResponse), administration.check_unused)
ATTACH = QueueMethod((pb.AttachTopicsRequest, pb.AttachTopicsRequest), administration.attach, Effect.IDEMPOTENT)
CONFIRM_PAUSE = QueueMethod(
    (pb.ConfirmPauseRequest, v1.PauseQueueResponse), administration.confirm_pause, Effect.IDEMPOTENT
)
# A queue's hold in a partition is the lowest offset that retention must keep for it.
FIND_HOLDS = QueueMethod((pb.QueueHolds, pb.QueueHolds), holds.find_holds)
_METHODS: Sequence[QueueMethod[Any, Any]] = (
    *(DESCRIBE, LIST_LEASES, PURGE, RESET, RETRY, CHANGE),
    *(READ_STATE, RESTORE_STATE, COPY_STATE, CHECK_UNUSED, ATTACH, CONFIRM_PAUSE, FIND_HOLDS),
)


class QueueRouter:
    """The router of calls to queue coordinators. Timeouts are in seconds, and every coroutine raises PenstockError."""

    def __init__(
        self,
        node_id: int,
        view: MetadataCache,
        coordinators: LocalQueueCoordinators,
        forwarder: Forwarder,
        peers: MultiplexClient,
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._coordinators = coordinators
        self._forwarder = forwarder
        self._peers = peers
        self._putting_back: set[asyncio.Task[None]] = set()

    def info(self, name: str) -> QueueInfo:
        """Return a queue from this node's metadata. Raises UNKNOWN_QUEUE, NOT_SERVING."""
        info = self._view.image.queues.get(name)
        if info is None:
            self._coordinators.check_serving()  # outdated metadata must not report a queue as unknown
            raise unknown_queue(name)
        return info

    def coordinator_of(self, name: str) -> int:
        """Return the node that coordinates a queue of this name, or NO_LEADER."""
        topic = self._coordinators.topic
        return NO_LEADER if topic is None else topic.partitions[queues_index(name, len(topic.partitions))].leader

    async def await_metadata(self, version: int) -> None:
        """Wait a moment until this node has a version of the metadata. Raises METADATA_BEHIND."""
        try:
            await self._view.wait_for(version, NEWS_S)
        except TimeoutError:
            text = f"this node does not have metadata version {version} yet, only {self._view.image.version}; try again"
            raise PenstockError(Reason.METADATA_BEHIND, text) from None

    # ---- calls

    async def work(self, request: WorkerRequest, timeout_s: float) -> WorkerResponse:
        """Apply a worker's settlements, and lease jobs. `timeout_s` must be longer than the request's wait.

        Cancelling the call ends its wait for jobs. The call is retried while the coordinator moves, also after an
        unknown outcome.
        """
        began_s = loop_s()
        deadline_s = began_s + timeout_s

        async def once(is_repeated: bool) -> WorkerResponse:
            elapsed_ms = int(1000 * (loop_s() - began_s))
            attempt = request._replace(wait_ms=max(0, request.wait_ms - elapsed_ms)) if elapsed_ms else request
            if (owner := self._elsewhere(attempt.queue)) is None:
                response = await self._coordinators.find(attempt.queue).work(attempt, deadline_s - loop_s())
            else:
                send = self._sender(WORK, encode_request(attempt), partial(self._put_back, attempt))
                response = decode_response(await self._forwarder.call(owner, send, deadline_s, Effect.IDEMPOTENT))
            if elapsed_ms or is_repeated:
                return response._replace(waited_ms=response.waited_ms + elapsed_ms, is_repeated=is_repeated)
            return response

        until_s = began_s + min(MOVING_S + request.wait_ms / 1000, 0.9 * timeout_s)
        return await self._forwarder.retry(once, until_s, _MOVING, Effect.IDEMPOTENT)

    def _put_back(self, request: WorkerRequest, answer: bytes) -> None:
        """Release the leases of jobs that arrived after their caller had left. If this fails, they expire."""
        response = decode_response(answer)
        if response.jobs:
            task = asyncio.get_running_loop().create_task(self._settle_quietly(putting_back(request, response)))
            self._putting_back.add(task)
            task.add_done_callback(self._putting_back.discard)

    async def _settle_quietly(self, request: WorkerRequest) -> None:
        with contextlib.suppress(PenstockError):
            await self.work(request, MOVING_S)

    def close(self) -> None:
        """Close the router, because the node stops."""
        for task in self._putting_back:
            task.cancel()

    async def call[Request: Message, Response: Message](
        self, method: QueueMethod[Request, Response], request: Request, timeout_s: float
    ) -> Response:
        """Let the coordinator answer an operator. Raises UNKNOWN_QUEUE."""
        name: str = request.queue  # type: ignore[attr-defined]  # each of these requests has it
        self.info(name)
        deadline_s = loop_s() + timeout_s

        async def once(_: bool) -> Response:
            if (owner := self._elsewhere(name)) is None:
                return await self._handle(method, request, deadline_s - loop_s())
            send = self._sender(method.name, request.SerializeToString())
            return method.response_type.FromString(await self._forwarder.call(owner, send, deadline_s, method.effect))

        return await self._forwarder.retry(once, loop_s() + min(MOVING_S, 0.9 * timeout_s), _MOVING, method.effect)

    async def _handle[Response: Message](
        self, method: QueueMethod[Any, Response], request: Any, timeout_s: float
    ) -> Response:
        """Handle a call on this node.

        If the call can turn finished records into jobs again, read from each partition afterwards. A topic that
        `deletes_finished` trims what its queues have finished, and a read stops a trim that is about to delete those
        records (rule 82 of docs/internals/replication-rules.md). It also stops a default retention. For a topic that
        is new to the queue, the first watch does that, so that a partition without a leader fails no creation.
        """
        coordinator, until_s = self._coordinators.find(request.queue), loop_s() + 0.9 * timeout_s
        response, ask = await method.handler(coordinator, request, timeout_s), coordinator.dependencies.reader.ask
        if method in {RESET, RESTORE_STATE, ATTACH} and not getattr(request, "validate_only", False):
            for partition in coordinator.core.view(self.info(request.queue)).all_partitions():
                topic = self._view.image.topics.get(partition.topic_id)
                if topic and (
                    topic.config.deletes_finished or (method is not ATTACH and topic.config.deletes_by_default)
                ):
                    read = pb.QueueReadRequest(topic_id=partition.topic_id, partition=partition.index)
                    with after_write(may_have_written=True):
                        await self._forwarder.retry(lambda _: ask(read), until_s, _MOVING, Effect.NONE)  # noqa: B023  awaited here
        return response

    async def attach(self, name: str, topic_ids: Iterable[bytes], timeout_s: float) -> None:
        """Fix a queue's start offsets in these topics now. Otherwise that happens when a worker first asks for them."""
        await self.call(ATTACH, pb.AttachTopicsRequest(queue=name, topic_ids=topic_ids), timeout_s)

    async def describe(self, name: str, timeout_s: float) -> v1.DescribeQueueResponse:
        """Return all that is known of a queue."""
        info = self.info(name)
        response = await self.call(DESCRIBE, v1.DescribeQueueRequest(queue=name), timeout_s)
        self._complete(response.summary, info)
        return response

    async def summaries(self, queues: Sequence[QueueInfo], timeout_s: float) -> list[v1.QueueSummary]:
        """Ask each coordinator once. Where one does not answer, the summary has the error."""
        by_node: dict[int, list[str]] = {}
        for info in queues:
            by_node.setdefault(self.coordinator_of(info.name), []).append(info.name)
        answers = await asyncio.gather(
            *(self._summaries_at(*node_and_names, timeout_s) for node_and_names in by_node.items())
        )
        by_name = {summary.queue: summary for answer in answers for summary in answer}
        for info in queues:
            self._complete(by_name[info.name], info)
        return [by_name[info.name] for info in queues]

    async def _summaries_at(self, node_id: int, names: list[str], timeout_s: float) -> Sequence[v1.QueueSummary]:
        request = pb.SummarizeQueuesRequest(queues=names).SerializeToString()
        try:
            if node_id in {self._node_id, NO_LEADER}:
                answer = await self._summarize(request, timeout_s)
            else:
                owner, send = Owner(node_id, "the coordinator"), self._sender(SUMMARIZE, request)
                answer = await self._forwarder.call(owner, send, loop_s() + timeout_s, Effect.NONE)
        except PenstockError as error:
            return [v1.QueueSummary(queue=name, error=to_status(error)) for name in names]
        return v1.ListQueuesResponse.FromString(answer).queues

    def _complete(self, summary: v1.QueueSummary, info: QueueInfo) -> None:
        summary.queue_id = info.queue_id
        summary.paused, summary.is_pause_copied = info.settings.paused, info.settings.is_pause_copied
        summary.settings.CopyFrom(settings_message(info.settings))
        if (node_id := self.coordinator_of(info.name)) != NO_LEADER:
            summary.coordinator = node_id

    def _elsewhere(self, name: str) -> Owner | None:
        """Return the other node that coordinates a queue, or None if this one does or must say why none does."""
        self._coordinators.check_serving()
        node_id = self.coordinator_of(name)
        if node_id in {self._node_id, NO_LEADER}:
            return None
        return Owner(node_id, "the queue's coordinator", lambda: self.coordinator_of(name) == node_id)

    def _sender(
        self, method: str, request: bytes, on_late: LateAnswer | None = None
    ) -> Callable[..., Awaitable[bytes]]:
        """Return the function that sends a call. `on_late` gets an answer that arrives after the caller has left."""
        call = pb.QueueCall(metadata_version=self._view.image.version, request=request)
        return partial(self._peers.call, method, call.SerializeToString(), on_late=on_late)

    # ---- for other nodes

    def handlers(self) -> dict[str, MultiplexedHandler]:
        """Return the methods for MultiplexService."""
        by_method: dict[str, MultiplexedHandler] = {WORK: self._work_here, SUMMARIZE: self._summarize}
        by_method |= {method.name: partial(self._call_here, method) for method in _METHODS}
        return {name: partial(self._forwarded, handler) for name, handler in by_method.items()}

    async def _forwarded(self, handler: MultiplexedHandler, data: bytes, timeout_s: float) -> bytes:
        call = pb.QueueCall.FromString(data)
        if call.metadata_version > self._view.image.version:  # the queue or a topic may be new
            await self.await_metadata(call.metadata_version)
        return await handler(call.request, timeout_s)

    async def _work_here(self, data: bytes, timeout_s: float) -> bytes:
        request = decode_request(data)
        return encode_response(await self._coordinators.find(request.queue).work(request, timeout_s))

    async def _call_here(self, method: QueueMethod[Any, Any], data: bytes, timeout_s: float) -> bytes:
        request = method.request_type.FromString(data)
        response: Message = await self._handle(method, request, timeout_s)
        return response.SerializeToString()

    async def _summarize(self, data: bytes, timeout_s: float) -> bytes:
        del timeout_s
        response = v1.ListQueuesResponse()
        for name in pb.SummarizeQueuesRequest.FromString(data).queues:
            try:
                described = administration.description(self._coordinators.find(name), name, with_details=False)
                response.queues.append(described.summary)
            except PenstockError as error:
                response.queues.add(queue=name, error=to_status(error))
            await asyncio.sleep(0)
        return response.SerializeToString()
