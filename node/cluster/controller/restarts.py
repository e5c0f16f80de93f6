"""Keeps rolling restarts apart: a successful `restart-check` reserves the right to restart for its nodes (rule 83).

The metadata holds at most one reservation, without a timestamp. Each node measures the reservation's age on its own
monotonic clock, from the moment at which it applied it. So clocks need not agree, and a new controller goes on
counting. This module also decides who gets the reservation next. Loop thread only.
Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.downtime_checks import KnownFaults, all_objections
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import MetadataCache

RESERVED_MS = 300_000
"""The time that the caller has to stop the node."""
GRACE_MS = 10_000
"""The reservation lasts longer than promised, by this time plus a session timeout, so that a stop at the last moment is
noticed."""


def holders(image: MetadataImage) -> set[int]:
    """Return the nodes of the reservation whose restart is not complete."""
    starts = () if image.restart is None else image.restart.starts
    return {node_id for node_id, start_id in starts if not _is_done(image, node_id, start_id)}


def _is_done(image: MetadataImage, node_id: int, start_id: bytes) -> bool:
    """Return whether the node has restarted and is in sync, or is gone and nothing needs it."""
    node = image.nodes.get(node_id)
    if node is None:
        return True
    placed = [info for topic in image.topics.values() for info in topic.partitions if node_id in info.replicas]
    if node.fenced:
        return not placed and not node.voter
    return node.start_id != start_id and all(node_id in info.isr or node_id in info.adding for info in placed)


class RestartReservations:
    """This node's view of the restart reservation. On the controller, it also makes and releases reservations.

    Applying the command checks nothing, so each decision waits until the one before is applied. `submit` must fail
    unless this node is the active controller, which has applied all commands of earlier ones.
    """

    def __init__(
        self,
        view: MetadataCache,
        submit: Callable[[metadata.MetadataCommand, float], Awaitable[object]],
        clock: Callable[[], int],
        session_timeout_ms: int,
    ) -> None:
        self._view = view
        self._submit = submit
        self._clock = clock
        self._lasts_ms = RESERVED_MS + GRACE_MS + session_timeout_ms
        self._expires_ms = clock() + self._lasts_ms
        self._turn = asyncio.Lock()
        view.subscribe(self._on_image)

    def objections(self, node_ids: Collection[int], *, renew: bool = False, request_id: str = "") -> list[str]:
        """Return why these nodes must wait.

        They need not wait if the caller renews the reservation or repeats the request that made it, and they are among
        its holders or include all of them.
        """
        image, holder_ids, requested_ids = self._view.image, self._holders(), set(node_ids)
        if image.restart is None or not holder_ids:
            return []
        is_same = requested_ids <= holder_ids or holder_ids <= requested_ids
        is_repeated = bool(request_id) and request_id == image.restart.request_id
        if is_same and (renew or is_repeated):
            return []
        who = f"node {min(holder_ids)}" if len(holder_ids) == 1 else f"the machine with nodes {sorted(holder_ids)}"
        state = "is reserved already" if is_same else "was told that it may go offline, and holds the reservation"
        left_s = (self._expires_ms - self._clock()) // 1000 + 1
        parts = [f"{who} {state} until it has restarted and is in sync, for at most {left_s} s more"]
        if image.restart.holder:
            parts.append(f"{image.restart.holder} has asked for that")
        if is_same:
            parts.append("if that was you, ask again with --renew")
        parts.append(
            f"if it will not stop, give that up with `penstock cluster restart-check {min(holder_ids)} --release`"
        )
        return ["; ".join([*parts, "whoever only looks must pass --dry-run, because each other yes reserves"])]

    async def reserve(
        self, request: pb.ReserveRestartRequest, faults: KnownFaults, timeout_s: float
    ) -> pb.ReserveRestartResponse:
        """Check the nodes against the latest metadata. If nothing objects, reserve the full time for them."""
        node_ids = request.node_ids
        async with self._turn:
            reserved = self.objections(node_ids, renew=request.renew, request_id=request.request_id)
            found = all_objections(self._view.image, node_ids, faults, allow_under_min_isr=request.allow_under_min_isr)
            if reasons := [*found, *reserved]:
                return pb.ReserveRestartResponse(objections=reasons)
            await self._put(self._holders().union(node_ids), timeout_s, request.request_id, request.holder)
            return pb.ReserveRestartResponse(reserved_ms=RESERVED_MS, metadata_version=self._view.image.version)

    async def release(self, node_ids: Collection[int], timeout_s: float) -> bool:
        """End the reservation if one of these nodes holds it. Return whether one did."""
        async with self._turn:
            if is_held := not self._holders().isdisjoint(node_ids):
                await self._put((), timeout_s)
            return is_held

    async def remove_if_over(self, timeout_s: float) -> None:
        """Remove an ended reservation from the metadata. A node that starts would mistake it for a new one."""
        async with self._turn:
            if self._view.image.restart is not None and not self._holders():
                await self._put((), timeout_s)

    def _holders(self) -> set[int]:
        return holders(self._view.image) if self._clock() < self._expires_ms else set()

    async def _put(self, node_ids: Collection[int], timeout_s: float, request_id: str = "", holder: str = "") -> None:
        nodes = self._view.image.nodes
        starts = [metadata.NodeStart(node_id=one, start_id=nodes[one].start_id) for one in node_ids if one in nodes]
        command = metadata.ReserveRestart(starts=starts, request_id=request_id, holder=holder)
        await self._submit(metadata.MetadataCommand(reserve_restart=command), timeout_s)

    def _on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        if new.restart != old.restart:
            self._expires_ms = self._clock() + self._lasts_ms
