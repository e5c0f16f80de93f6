"""Both ends of the question how far groups and queues have read, which compaction asks (rule 133). Loop thread only.

A question costs one call to each node that coordinates groups, and one for each queue, however many topics it names.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection

import grpc

from penstock.internal.v1 import group_holds_pb2 as pb
from penstock.internal.v1 import group_holds_pb2_grpc as stubs
from penstock.internal.v1.queues_pb2 import QueueHolds
from penstock.node.cluster.forwarding import Effect, Forwarder, Owner, leader_of
from penstock.node.coordinators.group.holds import find_group_holds
from penstock.node.coordinators.group.local_coordinators import LocalGroupCoordinators
from penstock.node.partitions.cleanup.tombstone_holds import TombstoneHold
from penstock.node.parts.subsystem import ServiceRegistry, Subsystem
from penstock.node.process.clock import loop_s
from penstock.node.process.scheduling import LoopWorkBudget
from penstock.node.requests.queues.router import FIND_HOLDS, QueueRouter
from penstock.node.services.rpc.status import Context
from penstock.raft.metadata.image import MetadataImage
from penstock.storage import PartitionKey

TIMEOUT_S = 5.0
type _Holds = list[tuple[PartitionKey, TombstoneHold]]


class TombstoneHoldSubsystem(Subsystem, stubs.GroupHoldServiceServicer):
    """Asks all coordinators for their holds, and answers for the groups of this node."""

    def __init__(
        self,
        image: Callable[[], MetadataImage],
        coordinators: LocalGroupCoordinators,
        forwarder: Forwarder,
        queues: QueueRouter,
    ) -> None:
        self._image, self._coordinators, self._forwarder, self._queues = image, coordinators, forwarder, queues
        self._pace = LoopWorkBudget()

    def add_services(self, services: ServiceRegistry) -> None:
        """See Subsystem."""
        stubs.add_GroupHoldServiceServicer_to_server(self, services.peer)

    async def FindGroupHolds(self, request: pb.FindGroupHoldsRequest, context: Context) -> pb.FindGroupHoldsResponse:  # noqa: N802
        """See group_holds.proto."""
        del context
        return await find_group_holds(self._coordinators, self._pace, request)

    async def find(self, topic_ids: Collection[bytes]) -> dict[PartitionKey, TombstoneHold]:
        """Return the lowest hold in each partition of these topics that has readers.

        Raises PenstockError unless every coordinator has answered.
        """
        self._coordinators.check_serving()  # otherwise the metadata may lack queues, or __offsets
        questions = [self._of_groups(node_id, one) for node_id, one in self._requests(topic_ids).items()]
        questions += [self._of_queue(name, topic_ids) for name in self._image().queues]
        lowest: dict[PartitionKey, TombstoneHold] = {}
        for answer in await asyncio.gather(*questions, return_exceptions=True):  # so that no question outlives this
            if isinstance(answer, BaseException):
                raise answer
            for key, hold in answer:
                lowest[key] = min(hold, lowest.get(key, hold))
        return lowest

    def _requests(self, topic_ids: Collection[bytes]) -> dict[int, pb.FindGroupHoldsRequest]:
        """Return the request for each node that coordinates groups. Raises LEADER_NOT_AVAILABLE."""
        requests: dict[int, pb.FindGroupHoldsRequest] = {}
        if (topic := self._coordinators.topic) is not None:
            for info in topic.partitions:
                node_id = leader_of(topic, info, self._image).node_id
                request = requests.setdefault(node_id, pb.FindGroupHoldsRequest(topic_ids=topic_ids))
                request.coordinators.append(info.partition)
        return requests

    async def _of_groups(self, node_id: int, request: pb.FindGroupHoldsRequest) -> _Holds:
        def send(channel: grpc.aio.Channel, left_s: float) -> Awaitable[pb.FindGroupHoldsResponse]:
            return stubs.GroupHoldServiceStub(channel).FindGroupHolds(request, timeout=left_s)

        if node_id == self._coordinators.node_id:
            response = await find_group_holds(self._coordinators, self._pace, request)
        else:
            owner = Owner(node_id, "a coordinator of groups")
            response = await self._forwarder.call(owner, send, loop_s() + TIMEOUT_S, Effect.NONE)
        return [
            (PartitionKey(one.topic_id, one.partition), TombstoneHold(one.offset, f"group {one.group_id!r}"))
            for one in response.holds
        ]

    async def _of_queue(self, name: str, topic_ids: Collection[bytes]) -> _Holds:
        response = await self._queues.call(FIND_HOLDS, QueueHolds(queue=name, topic_ids=topic_ids), TIMEOUT_S)
        return [
            (PartitionKey(one.topic_id, one.partition), TombstoneHold(one.offset, f"queue {name!r}"))
            for one in response.holds
        ]
