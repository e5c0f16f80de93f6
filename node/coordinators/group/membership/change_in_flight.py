"""The one change of a group that has been sent to the controller. Pure."""

from collections.abc import Iterable

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

SHOWN_WITHIN_MS = 1_000
"""How long to wait for new metadata after an answer. If none arrives, the core decides again on the old one."""
RETRY_MS = 100
"""Wait before a new decision if the outcome of a change is unknown."""

_AWAITED = frozenset({pb.REFUSAL_UNSPECIFIED, pb.REFUSAL_STALE})
"""After these answers, new metadata of the group will arrive."""


class ChangeInFlight:
    """After a change is answered, the next one waits until the group's metadata changes, or until a time limit."""

    def __init__(self) -> None:
        self.hold_ms = 0
        """No decision is made before this time."""
        self.is_under_way = False
        self._is_over = False
        """Another node coordinates the group, or is about to."""
        self._has_moved = False
        """The group's metadata has changed since the change was sent."""
        self._joins: tuple[str, ...] = ()

    @property
    def admits(self) -> bool:
        """Whether a change is under way with which members join, although they may have gone meanwhile."""
        return self.is_under_way and bool(self._joins) and not self._has_moved

    def is_possible(self, now_ms: int) -> bool:
        """Return whether a change may be sent now."""
        return not self._is_over and not self.is_under_way and now_ms >= self.hold_ms

    def begin(self, joins: Iterable[str]) -> None:
        """Note that a change is sent. `joins`: the members that join with it."""
        self.is_under_way, self._has_moved = True, False
        self._joins = tuple(joins)

    def on_group(self) -> None:
        """Note that the group's metadata has changed."""
        self._has_moved = True
        self.hold_ms = 0

    def end(self, result: pb.ChangeResult | None, now_ms: int) -> PenstockError | None:
        """Take the answer, or None if there was none. Return the error if the change is refused for good."""
        self.is_under_way = False
        refusal = None if result is None else result.refusal
        self._is_over = self._is_over or refusal == pb.REFUSAL_NOT_COORDINATOR
        if not self._has_moved:
            self.hold_ms = now_ms + (RETRY_MS if refusal is None else SHOWN_WITHIN_MS)
        if result is None or refusal in _AWAITED or self._is_over:
            return None
        if refusal == pb.REFUSAL_LIMIT:
            return PenstockError(Reason.GROUP_FULL, result.detail)
        return PenstockError(Reason.INTERNAL, f"the controller refused a change of the group: {result.detail}")

    def take_joins(self) -> tuple[str, ...]:
        """Return the members that join with the last change, once."""
        joins, self._joins = self._joins, ()
        return joins
