"""Lets new transactional ids begin only within their prefix's quota (ADR 109). Loop thread only.

Coordinators on all nodes share a quota, so the controller grants each new id, in its answer to a heartbeat. Heartbeats
follow one another, and each counts the ids that were granted before it. Ids without a quota, and those that exist,
never wait.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field

from penstock.internal.v1 import controller_pb2 as controller
from penstock.protocol.errors import PenstockError
from penstock.protocol.prefix_quotas import QuotaKey, QuotaUsage
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.prefix_usage import usage_of

GRANT_WAIT_S = 2.0
"""How long a new id waits for the controller's answer. Then its client must ask again."""
WAITING_IDS = 1_000
"""The most new ids of one prefix that wait on a node."""


@dataclass(slots=True)
class _NewId:
    """An id for which requests are under way, and which did not exist when they arrived."""

    prefix: str
    requests: int = 0
    answered: asyncio.Event = field(default_factory=asyncio.Event)
    reached: QuotaUsage | None = None
    """The quota because of which it was refused."""


class TransactionalIdQuota:
    """The new ids of one node, from their request until they are written. `ask` sends a heartbeat soon."""

    def __init__(self, image: Callable[[], MetadataImage], ask: Callable[[], None]) -> None:
        self._image, self._ask = image, ask
        self._new: dict[str, _NewId] = {}
        self._waiting: dict[str, dict[str, _NewId]] = {}
        """Those that have no answer yet, by prefix, oldest first."""

    @asynccontextmanager
    async def admission(self, transactional_id: str) -> AsyncIterator[None]:
        """Wait until a new id may begin, and count it while the block writes it.

        Raises OVERLOADED at the quota, and LEADER_NOT_AVAILABLE while the controller cannot count the ids.
        """
        new = self._new.get(transactional_id) or self._enter(transactional_id)
        if new is None:
            yield
            return
        new.requests += 1
        try:
            await _until_granted(new)
            yield
        finally:
            new.requests -= 1
            if not new.requests:
                del self._new[transactional_id]
                self._end_wait(transactional_id, new)

    def _enter(self, transactional_id: str) -> _NewId | None:
        usage = self._usage(transactional_id)
        if usage is None:
            return None
        if usage.is_reached:
            raise _refusal(usage)
        waiting = self._waiting.setdefault(usage.prefix, {})
        if len(waiting) >= WAITING_IDS:
            text = f"{WAITING_IDS} new transactional ids of the prefix {usage.prefix!r} are already waiting; try again"
            raise PenstockError(Reason.OVERLOADED, text)
        new = self._new[transactional_id] = waiting[transactional_id] = _NewId(usage.prefix)
        self._ask()
        return new

    def _end_wait(self, transactional_id: str, new: _NewId) -> None:
        if not new.answered.is_set():
            new.answered.set()
            del self._waiting[new.prefix][transactional_id]
            if not self._waiting[new.prefix]:
                del self._waiting[new.prefix]

    def _usage(self, name: str) -> QuotaUsage | None:
        return usage_of(self._image(), QuotaKey.TRANSACTIONAL_IDS, name)

    def wanted(self) -> dict[str, int]:
        """Return how many ids wait for a grant, by prefix."""
        return {prefix: len(waiting) for prefix, waiting in self._waiting.items()}

    def granted(self) -> list[tuple[str, str]]:
        """Return the ids that are being written, each with its prefix."""
        return [(name, new.prefix) for name, new in self._new.items() if new.answered.is_set() and not new.reached]

    def on_grants(self, grants: Iterable[controller.TransactionalIdGrant]) -> None:
        """Take the answer to a heartbeat. Ids wait on if the quota is only held by grants that may remain unused."""
        by_prefix = {grant.prefix: grant for grant in grants} if self._waiting else {}
        for prefix, waiting in list(self._waiting.items()):
            usage, grant = self._usage(prefix), by_prefix.get(prefix, controller.TransactionalIdGrant())
            for place, (name, new) in enumerate(list(waiting.items())):
                if usage is not None and place >= grant.count:  # without a usage, the quota was removed meanwhile
                    if grant.used < usage.limit:
                        break
                    new.reached = usage._replace(used=grant.used)
                self._end_wait(name, new)


async def _until_granted(new: _NewId) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(GRANT_WAIT_S):
            await new.answered.wait()
    if not new.answered.is_set():
        text = f"the transactional ids of the prefix {new.prefix!r} cannot be counted for its quota now; try again"
        raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text)
    if new.reached is not None:
        raise _refusal(new.reached)


def _refusal(usage: QuotaUsage) -> PenstockError:
    return PenstockError(Reason.OVERLOADED, usage.refusal(), usage.details())
