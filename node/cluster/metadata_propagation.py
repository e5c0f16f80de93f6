"""Waits until every node has applied a change of the metadata, before the change is confirmed.

A fenced node does not count: it serves nobody, and it has applied the change before it serves again (rule 26). So the
change holds everywhere as soon as each other node has said that it has applied it.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Any

import grpc

from penstock.internal.v1 import applied_pb2 as pb
from penstock.internal.v1 import applied_pb2_grpc as services
from penstock.raft.metadata.view import MetadataCache

_log = logging.getLogger(__name__)

ATTEMPT_S = 0.5
"""After this time without an answer, check whether the node is fenced by now, and ask again."""
RETRY_S = 0.05
WAIT_S = 30.0
"""The timeout for calls without a deadline."""

type Leads = Callable[[bytes], Awaitable[None]]
"""Returns when this node leads all partitions of a topic that the metadata makes it lead."""
type Context = grpc.aio.ServicerContext[Any, Any]


class MetadataPropagationWaiter:
    """A waiter that asks all other live nodes until they have applied a metadata version.

    Loop thread only. `channel_to` opens a node's peer listener.
    """

    def __init__(
        self, node_id: int, view: MetadataCache, channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]]
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._channel_to = channel_to

    async def apply(self, version: int, timeout_s: float, topic_id: bytes = b"") -> None:
        """Return when every node that may serve has applied this version of the metadata, as this node has.

        With `topic_id`, it also waits until the nodes have taken up their leaderships in this topic. A timeout is no
        error, because the change was made: it just returns. Without `topic_id`, it then logs which nodes are late.
        """
        other_ids = [node_id for node_id in self._view.image.nodes if node_id != self._node_id]
        request = pb.AwaitAppliedRequest(metadata_version=version, topic_id=topic_id)
        tasks = {asyncio.create_task(self._await(node_id, request)): node_id for node_id in other_ids}
        if not tasks:
            return
        try:
            _, late = await asyncio.wait(tasks, timeout=timeout_s)
            if late and not topic_id:
                names = ", ".join(str(tasks[task]) for task in late)
                _log.warning("nodes %s have not applied metadata version %d yet", names, version)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _await(self, node_id: int, request: pb.AwaitAppliedRequest) -> None:
        while self._may_serve(node_id):
            channel = await self._channel_to(node_id)
            if channel is not None and await _has_applied(channel, request):
                return
            await asyncio.sleep(RETRY_S)

    def _may_serve(self, node_id: int) -> bool:
        node = self._view.image.nodes.get(node_id)
        return node is not None and not node.fenced


async def _has_applied(channel: grpc.aio.Channel, request: pb.AwaitAppliedRequest) -> bool:
    try:
        await services.AppliedServiceStub(channel).AwaitApplied(request, timeout=ATTEMPT_S)
    except grpc.aio.AioRpcError:
        return False
    return True


class AppliedMetadataVersionService(services.AppliedServiceServicer):
    """The service on the peer listener that tells other nodes when this one has applied a metadata version."""

    def __init__(self, view: MetadataCache, leads: Leads) -> None:
        self._view = view
        self._leads = leads

    async def AwaitApplied(self, request: pb.AwaitAppliedRequest, context: Context) -> pb.AwaitAppliedResponse:  # noqa: N802
        """Answer when this node has applied the version. The caller's deadline limits the wait."""
        await self._view.wait_for(request.metadata_version, min(WAIT_S, context.time_remaining() or WAIT_S))
        if request.topic_id:
            await self._leads(request.topic_id)
        return pb.AwaitAppliedResponse()
