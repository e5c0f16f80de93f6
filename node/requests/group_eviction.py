"""Has idle groups evicted for new ones that a limit has refused at this node's coordinators (ADR 21). Loop thread only.

Only a group's own coordinator knows whether it may go. So this asks all coordinators' nodes for their idlest groups,
and then has as few removed as the new groups need. A node that does not answer keeps its groups.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Coroutine, Iterator
from dataclasses import dataclass, field
from functools import partial

from penstock.internal.v1.group_room_pb2 import GroupRoomRequest, GroupRoomResponse
from penstock.node.cluster.forwarding import Effect, Forwarder, Owner
from penstock.node.cluster.multiplexer import MultiplexClient
from penstock.node.cluster.vitals.conditions import HealthCondition, of_count
from penstock.node.coordinators.group.eviction import CLUSTER, GroupEvictor, Shortage, choose_removals, shortages
from penstock.node.process.clock import loop_s, monotonic_ms
from penstock.protocol.count_limits import Count, CountLimit
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_GROUPS
from penstock.raft.metadata.image import NO_LEADER, OFFSETS_TOPIC
from penstock.raft.metadata.view import MetadataCache

METHOD = "GroupRoom"
FIND_S, REMOVE_S = 2.0, 10.0
"""How long a node may take to name its groups, and to remove some."""
VAIN_MS = 2_000
"""The pause after a search in vain for idle groups of a prefix. Refused members ask again for as long as they run."""
REPORTED_MS = 10 * 60_000
"""For so long after such a search for the cluster's limit, health says that the limit stops programs."""


@dataclass(slots=True)
class GroupEvictionRequester:
    """The asking side (`want`) and the answering side (`answer`) of requests for evictions."""

    node_id: int
    view: MetadataCache
    evictor: GroupEvictor
    forwarder: Forwarder
    peers: MultiplexClient
    spawn: Callable[[Coroutine[None, None, None]], None]
    _refused: dict[str, bool] = field(default_factory=dict)
    """The groups that were refused since the last round began, and whether each is exempt from quotas."""
    _paused_ms: dict[str, int] = field(default_factory=dict)
    """Until when each prefix is not searched again, in monotonic time."""
    _is_busy: bool = False
    _reported_ms: int = 0  # until when the cluster's limit is reported

    def want(self, group_id: str, is_exempt: bool) -> None:
        """A limit has refused a new group, which is tried again."""
        self._refused[group_id] = is_exempt

    def tick(self, now_ms: int) -> None:
        """Begin a round if groups were refused. Called every few hundred ms, with the monotonic time."""
        if self._refused and not self._is_busy:
            self._paused_ms = {prefix: end_ms for prefix, end_ms in self._paused_ms.items() if now_ms < end_ms}
            self._is_busy = True
            self.spawn(self._round())

    def conditions(self) -> Iterator[HealthCondition]:
        """Yield a problem if no idle group could be evicted lately. The metadata alone does not show that."""
        count = Count(CountLimit.GROUPS, len(self.view.image.groups), MAX_GROUPS)
        if monotonic_ms() < self._reported_ms and count.reaches(100):
            yield from of_count(count, "")

    async def answer(self, request: bytes, timeout_s: float) -> bytes:
        """Answer another node."""
        del timeout_s
        return (await self.evictor.answer(GroupRoomRequest.FromString(request))).SerializeToString()

    async def _round(self) -> None:
        refused, self._refused = self._refused, {}

        def shortage_of(prefix: str) -> Shortage | None:
            return shortages(self.view.image, refused).get(prefix)

        try:
            for prefix in shortages(self.view.image, refused):
                if prefix not in self._paused_ms:
                    await self._evict(prefix, partial(shortage_of, prefix))
        finally:
            self._is_busy = False

    async def _evict(self, prefix: str, shortage: Callable[[], Shortage | None]) -> None:
        """Remove groups for one prefix. `shortage` is asked again after the search, as others may have evicted some."""
        if (before := shortage()) is None:
            return
        nodes, search = self._coordinating_nodes(), GroupRoomRequest(prefix=prefix, count=before.for_all)
        answers = await asyncio.gather(*(self._ask(node_id, search, FIND_S) for node_id in nodes))
        if (now := shortage()) is None:
            return
        chosen = set(choose_removals([group for answer in answers for group in answer.groups], now))
        if not chosen:
            self._paused_ms[prefix] = monotonic_ms() + VAIN_MS
            if prefix == CLUSTER:
                self._reported_ms = monotonic_ms() + REPORTED_MS
            return
        names = ([one.group_id for one in answer.groups if one.group_id in chosen] for answer in answers)
        removals = {node_id: own for node_id, own in zip(nodes, names, strict=True) if own}
        answers = await asyncio.gather(
            *(self._ask(node, GroupRoomRequest(prefix=prefix, remove=own), REMOVE_S) for node, own in removals.items())
        )
        with contextlib.suppress(PenstockError):  # else the next round would evict as many again
            await self.view.wait_for(max(answer.metadata_version for answer in answers), REMOVE_S)

    def _coordinating_nodes(self) -> Collection[int]:
        image = self.view.image
        return sorted({one.leader for one in image.topics[image.topic_ids[OFFSETS_TOPIC]].partitions} - {NO_LEADER})

    async def _ask(self, node_id: int, request: GroupRoomRequest, timeout_s: float) -> GroupRoomResponse:
        """Return a node's answer, or an empty one if it fails. Nodes before 0.23 do not know the call."""
        if node_id == self.node_id:
            return await self.evictor.answer(request)
        owner, send = (
            Owner(node_id, "a group coordinator"),
            partial(self.peers.call, METHOD, request.SerializeToString()),
        )
        try:
            return GroupRoomResponse.FromString(
                await self.forwarder.call(owner, send, loop_s() + timeout_s, Effect.NONE)
            )
        except PenstockError:
            return GroupRoomResponse()
