"""Ends the drain of this node while it keeps running.

A drain belongs to one registration. So the node registers again, as the same process: it keeps its places (rule 27).
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from penstock.node.services.reader import MetadataReader
from penstock.node.services.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2 as pb

WAIT_S = 20.0
"""For the new registration."""


@dataclass(frozen=True, slots=True)
class Undraining:
    """Answers UndrainBroker."""

    node_id: int
    reader: MetadataReader
    check_not_stopping: Callable[[], None]
    """Raises NOT_SERVING if the node does not serve, or is about to stop."""
    register_again: Callable[[], None]

    async def undrain(self, request: pb.UndrainBrokerRequest, context: Context) -> pb.UndrainBrokerResponse:
        """May be repeated. Raises INVALID_ARGUMENT, NOT_SERVING, METADATA_BEHIND and OUTCOME_UNKNOWN."""
        if request.node_id != self.node_id:
            text = f"this is node {self.node_id}: ask node {request.node_id} itself"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        image = await self.reader.at_least(request.min_metadata_version, context)
        self.check_not_stopping()
        node = image.nodes[self.node_id]
        if node.draining and not request.validate_only:
            self.register_again()
            await self._until_registered(node.node_epoch, min(WAIT_S, 0.8 * (context.time_remaining() or WAIT_S)))
        return pb.UndrainBrokerResponse(was_draining=node.draining, metadata_version=self.reader.view.image.version)

    async def _until_registered(self, former_epoch: int, timeout_s: float) -> None:
        view = self.reader.view
        try:
            async with asyncio.timeout(timeout_s):
                while (node := view.image.nodes.get(self.node_id)) is None or node.node_epoch == former_epoch:
                    await view.wait_for(view.image.version + 1, timeout_s)
        except TimeoutError:
            text = f"no controller has registered node {self.node_id} again so far; it keeps trying"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text) from None
