"""Collects what the nodes know of their own health, for the health of the cluster."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeAlias

import grpc

from penstock.internal.v1 import conditions_pb2 as pb
from penstock.internal.v1 import conditions_pb2_grpc as services
from penstock.node.cluster.vitals.shell import Lasting
from penstock.node.process.clock import monotonic_ms
from penstock.node.services.restore_activity import RestoreActivity
from penstock.raft.metadata.view import View
from penstock.v1 import cluster_service_pb2 as v1

TIMEOUT_S = 2.0

Context: TypeAlias = grpc.aio.ServicerContext[Any, Any]


class NodeConditions(services.ConditionsServiceServicer):
    """Answers other nodes on the peer listener, and asks them. `channel_to` opens a node's peer listener."""

    def __init__(
        self,
        node_id: int,
        view: View,
        present: Callable[[int], list[Lasting]],
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]],
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._present = present
        self._channel_to = channel_to
        self.restores = RestoreActivity(monotonic_ms())
        """Is told of the requests of restores."""

    async def ListConditions(self, request: pb.ListConditionsRequest, context: Context) -> pb.ListConditionsResponse:  # noqa: N802
        """Return this node's conditions."""
        del request, context
        return self.own()

    def own(self) -> pb.ListConditionsResponse:
        """Return this node's conditions."""
        answer, now_ms = pb.ListConditionsResponse(), monotonic_ms()
        for condition, since_ms in self._present(now_ms):
            names = {"node_id": str(self._node_id)} | ({"file": condition.file} if condition.file else {})
            found = answer.problems if condition.is_problem else answer.warnings
            found.add(reason=condition.reason, message=condition.message, metadata=names, age_ms=now_ms - since_ms)
        answer.restores.extend(self.restores.sights(self._view.image, now_ms))
        return answer

    async def of_all(self) -> pb.ListConditionsResponse:
        """Return the conditions of all nodes that are not fenced. One that does not tell them gets a warning."""
        found = pb.ListConditionsResponse()
        for answer in await asyncio.gather(*map(self._ask, self.asked())):
            found.MergeFrom(answer)
        return found

    def asked(self) -> list[int]:
        """Return the nodes that `of_all` asks."""
        return sorted({node.node_id for node in self._view.image.nodes.values() if not node.fenced} | {self._node_id})

    async def _ask(self, node_id: int) -> pb.ListConditionsResponse:
        if node_id == self._node_id:
            return self.own()
        try:
            channel = await self._channel_to(node_id)
            if channel is not None:
                asked = pb.ListConditionsRequest()
                return await services.ConditionsServiceStub(channel).ListConditions(asked, timeout=TIMEOUT_S)
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:  # an older version, which has a warning of its own
                return pb.ListConditionsResponse()
        node = self._view.image.nodes.get(node_id)
        if node is None or node.fenced:  # meanwhile: that is a problem of its own
            return pb.ListConditionsResponse()
        return pb.ListConditionsResponse(warnings=[silent(node_id, self._node_id)])


def silent(node_id: int, asked_by: int) -> v1.HealthProblem:
    """Return the warning of a node that does not tell its conditions."""
    text = (
        f"broker {node_id} does not answer broker {asked_by}, "
        "so nothing is known of its disk, load, clock and certificates"
    )
    return v1.HealthProblem(reason="BROKER_SILENT", message=text, metadata={"node_id": str(node_id)})
