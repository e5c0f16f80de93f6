"""Gives gRPC handlers this node's copy of the cluster metadata, after waiting until it is new enough for the caller.

A barrier is a no-op that is committed through Raft. Once this node has applied it, the node has all earlier commits.
"""

import contextlib
from collections.abc import Awaitable, Callable

from penstock.node.process.clock import loop_s
from penstock.node.services.rpc.status import Context
from penstock.protocol.callee import WENT_BACK
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.errors import OutcomeUnknown, SubmitRefused
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import MetadataCache

VIEW_WAIT_S = 5.0
BARRIER_PAUSE_S = 0.5
"""The minimum pause between barriers that readers cause, since each is a write on all voters."""
type Barrier = Callable[[float], Awaitable[int]]


class MetadataReader:
    """A reader of the applied metadata that waits for the version which a caller needs.

    `is_current` tells whether a controller has admitted this node since its start; until then its metadata may be
    outdated. `check_serving` raises NOT_SERVING if the metadata may have become outdated since. Handlers call it before
    they answer that something does not exist.
    """

    def __init__(
        self,
        view: MetadataCache,
        is_current: Callable[[], bool],
        barrier: Barrier | None = None,
        check_serving: Callable[[], None] = lambda: None,
    ) -> None:
        self.view = view
        self.check_serving = check_serving
        self._is_current = is_current
        self._barrier, self._barrier_due_s = barrier, 0.0

    async def shows(self, version: int, context: Context) -> None:
        """Wait briefly until this node's metadata includes the committed change that has this version.

        Never raises an error, because the change is done. NOT_SERVING or METADATA_BEHIND would make the client repeat
        it.
        """
        with contextlib.suppress(TimeoutError):
            await self.view.wait_for(version, _wait_s(context))

    async def at_least(self, version: int, context: Context) -> MetadataImage:
        """Return the metadata once it has at least this version. Raises NOT_SERVING, METADATA_BEHIND."""
        if not self._is_current():
            raise PenstockError(
                Reason.NOT_SERVING,
                "this node is starting, and its metadata may be outdated until a controller admits it; "
                "try another node",
            )
        if self.view.image.version < version:
            self.check_serving()  # otherwise the version may never come, while other nodes have it
            try:
                await self.view.wait_for(version, _wait_s(context))
            except TimeoutError:
                await self._check_not_lost(version, context)
                text = (
                    f"this node does not have metadata version {version} yet, only {self.view.image.version}; try again"
                )
                raise PenstockError(Reason.METADATA_BEHIND, text) from None
        return self.view.image

    async def latest(self, context: Context) -> MetadataImage:
        """Return metadata with all that was committed before this call. Raises NO_CONTROLLER."""
        try:
            if self._barrier is not None:
                await self._barrier(_wait_s(context))
        except (SubmitRefused, OutcomeUnknown) as error:
            raise PenstockError(
                Reason.NO_CONTROLLER, f"no controller confirms this node's metadata: {error}"
            ) from error
        return self.view.image

    async def _check_not_lost(self, version: int, context: Context) -> None:
        """Raise METADATA_BEHIND if the version is missing even after a barrier: then the whole cluster lacks it."""
        if self._barrier is not None and loop_s() >= self._barrier_due_s:
            self._barrier_due_s = loop_s() + BARRIER_PAUSE_S
            with contextlib.suppress(SubmitRefused, OutcomeUnknown):
                await self._barrier(_wait_s(context))
                if self.view.image.version < version:
                    text = f"the cluster has no metadata version {version}: it went back to {self.view.image.version}"
                    raise PenstockError(Reason.METADATA_BEHIND, text, {WENT_BACK: "true"})


def _wait_s(context: Context) -> float:
    """Return how long to wait, with time left for the answer within the caller's deadline."""
    return min(VIEW_WAIT_S, (context.time_remaining() or 2 * VIEW_WAIT_S) / 2)
