"""Counts the writes that wait for stalled partitions apart from all others, so that they keep nobody out (ADR 110).

A partition is *stalled* if it has no leader or too few in-sync replicas, or if its replicas acknowledge nothing. Writes
for it *step aside*: they leave the node's other limits and count here, for their *owner*: the user, or else the topic's
name up to its first dot. When this room is full, their senders are held back. No write pays for this while nothing is
stalled: a timer asks the senders what they wait for, as long as much is in flight. Loop thread only.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import NamedTuple, Protocol

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

CHECK_S = 0.25
"""Times are counted in checks, so that a pause of this node makes no partition seem stalled."""
REPLICAS_CHECKS = 2
"""Replicas are stalled when none of the partitions that they have in common has moved for this many checks."""
PARTITION_CHECKS = 12
"""A partition is stalled when it has not moved for this many checks, whatever the others do."""
WATCHED_BYTES = 64 << 10
"""The checks begin when more than this is in flight."""
GROWTH_BYTES = 4 << 20
"""The room grows by this much with each check, so that a short halt of a busy node lets in no burst."""
OWN_SHARE = 8
"""An owner may hold this fraction of the room, and of the memory for calls, even if others have filled them."""

Key = tuple[bytes, int]
"""A topic's id and a partition's number."""


class PartitionState(NamedTuple):
    """What this node knows about a partition that writes wait for."""

    topic: str
    replicas: Hashable
    """Its leader and in-sync replicas. Partitions that have the same ones stall together."""
    has_leader: bool
    lacks_replicas: bool
    """Whether its leader refuses new writes at once. Those that it has taken wait."""
    high_watermark: int | None
    """None unless this node is the leader."""


class Sender(Protocol):
    """A source of writes."""

    def awaited(self) -> Iterable[Key]:
        """Return the partitions whose replicas have yet to acknowledge its writes."""

    def review(self) -> None:
        """Let what waits for stalled partitions step aside, and go on if there is room again."""


class StallDetector:
    """Tells stalled partitions from busy ones, by which of them move between checks. Pure."""

    def __init__(self) -> None:
        self._partitions: dict[Key, tuple[int | None, int]] = {}
        """For each awaited partition: its high watermark, and for how many checks it has not moved."""
        self._replicas: dict[Hashable, int] = {}

    def check(self, states: Mapping[Key, PartitionState], awaited: set[Key], answered: set[Key]) -> None:
        """Note which partitions writes wait for now, and for which ones other nodes have answered meanwhile.

        `states` also has the partitions of the last check: one that has got its answers shows that its replicas work.
        """
        before, self._partitions = self._partitions, {}
        moved, waiting = set[Hashable](), set[Hashable]()
        for key, state in states.items():
            mark, checks = before.get(key, (state.high_watermark, -1))
            if key in answered or mark != state.high_watermark:
                moved.add(state.replicas)
                checks = -1
            if key in awaited:
                waiting.add(state.replicas)
                self._partitions[key] = state.high_watermark, checks + 1
        self._replicas = {replicas: self._replicas.get(replicas, -1) + 1 for replicas in waiting - moved}

    def known(self) -> Iterable[Key]:
        """Return the partitions of the last check."""
        return self._partitions

    def silent_checks(self, key: Key) -> int:
        """Return for how many checks writes have waited for a partition without any answer."""
        return self._partitions.get(key, (None, 0))[1]

    def is_stalled(self, key: Key, state: PartitionState) -> bool:
        """Whether writes for a partition cannot expect an answer soon."""
        return (
            not state.has_leader
            or state.lacks_replicas
            or self._replicas.get(state.replicas, 0) >= REPLICAS_CHECKS
            or self.silent_checks(key) >= PARTITION_CHECKS
        )


class WaitingCallMemory:
    """The memory of the unary calls in the room and in its line, which gRPC's limits do not count. Pure.

    Calls get in up to `limit`, and those of owners with less than their own share up to half as much again.
    """

    def __init__(self, limit: int) -> None:
        self._limit, self._used = limit, 0
        self._calls: dict[object, tuple[str, int]] = {}
        self._by_owner = Counter[str]()

    def enter(self, call: object, owner: str, size: int) -> bool:
        """Count a call if there is memory for it. Return whether there was."""
        if self._used >= self._limit * (1.5 if self._by_owner[owner] < self._limit / OWN_SHARE else 1):
            return False
        self._calls[call] = owner, size
        self._by_owner[owner] += size
        self._used += size
        return True

    def leave(self, call: object) -> None:
        """Stop counting a call, if it counts."""
        if call in self._calls:
            owner, size = self._calls.pop(call)
            self._used -= size
            self._by_owner[owner] -= size
            if not self._by_owner[owner]:
                del self._by_owner[owner]


class _Waiter(NamedTuple):
    holder: object
    owner: str
    key: Key
    size: int


class StalledWrites:
    """The room for writes that have stepped aside, and the line of calls that wait for it.

    New writes get in up to `limit`, those that are under way already up to half as much again, and those of owners with
    less than their own share up to twice the limit. The room counts the same bytes as the limit of bytes in flight,
    so it holds what that would. The line is bounded by `memory`, which a call must enter first.
    """

    def __init__(
        self, limit: int, look_up: Callable[[Key], PartitionState | None] = lambda _: None, memory_bytes: int = 0
    ) -> None:
        """`look_up` returns None for a partition that does not exist."""
        self.limit = limit
        self.used = 0
        self.memory = WaitingCallMemory(memory_bytes or limit)
        self.senders: dict[Sender, None] = {}
        self.held: dict[object, tuple[str, int]] = {}
        """The owner and the bytes of each call, batch or connection that has stepped aside."""
        self.is_active = False
        """Whether writes waited for a stalled partition at the last check. If not, no write needs to ask."""
        self.is_watching = False
        self.answered: set[Key] = set()
        """The partitions for which other nodes have answered since the last check. Add to it while `is_watching`."""
        self._look_up, self._detector = look_up, StallDetector()
        self._by_owner = Counter[str]()
        self._room = 0
        self._line: dict[asyncio.Future[None], _Waiter] = {}
        self._timer: asyncio.TimerHandle | None = None

    # ---- which partitions are stalled

    def watch(self) -> None:
        """Begin the checks. They end when no write waits."""
        if self.senders and not self.is_watching:
            self.is_watching = True
            self._timer = asyncio.get_running_loop().call_later(CHECK_S, self.check)

    def close(self) -> None:
        """End the checks for good."""
        self.senders.clear()
        if self._timer is not None:
            self._timer.cancel()

    def check(self) -> None:
        """Find the stalled partitions, and tell the senders."""
        keys = {key for sender in self.senders for key in sender.awaited()}
        states = {key: state for key in keys.union(self._detector.known()) if (state := self._look_up(key))}
        self._detector.check(states, keys, self.answered)
        self.answered.clear()
        was_active = self.is_active
        self.is_active = any(self._detector.is_stalled(key, state) for key, state in states.items() if key in keys)
        self._room = min(self.limit, max(self._room, GROWTH_BYTES) + GROWTH_BYTES) if self.is_active else 0
        self.is_watching = False
        if self._timer is not None:
            self._timer.cancel()
        if keys or self.held or self._line:
            self.watch()
        if self.is_active or was_active or self.held:
            for sender in list(self.senders):
                sender.review()
        self._admit()

    def is_stalled(self, key: Key) -> bool:
        """Whether the writes that wait for a partition should step aside."""
        return self.is_active and (state := self._look_up(key)) is not None and self._detector.is_stalled(key, state)

    def would_wait(self, key: Key, *, only_if_led: bool = False) -> bool:
        """Whether a new write would wait for a stalled partition. `only_if_led`: it is not forwarded, but refused."""
        state = self._look_up(key) if self.is_active else None
        if state is None or (state.has_leader and state.lacks_replicas):
            return False
        return not (only_if_led and state.high_watermark is None) and self._detector.is_stalled(key, state)

    def silent_s(self, key: Key) -> float:
        """Return for how long writes have waited for a partition without any answer."""
        return CHECK_S * self._detector.silent_checks(key)

    # ---- the room

    def owner_of(self, user: str, key: Key) -> str:
        """Return the owner of a write. `user` is empty if the caller is not known."""
        if user:
            return f"User:{user}"
        state = self._look_up(key)
        return "" if state is None else state.topic.partition(".")[0]

    def has_room(self, owner: str) -> bool:
        """Whether a new write may begin."""
        return self.used < self._room or (self._by_owner[owner] < self.limit / OWN_SHARE and self.used < 2 * self.limit)

    def may_hold(self, owner: str) -> bool:
        """Whether a write that is under way may step aside."""
        return self.used < 1.5 * self.limit or self.has_room(owner)

    def add(self, holder: object, owner: str, size: int) -> None:
        """Count more bytes of a holder, or fewer."""
        self.held[holder] = owner, self.held.get(holder, (owner, 0))[1] + size
        self._by_owner[owner] += size
        self.used += size

    def leave(self, holder: object) -> None:
        """Stop counting a holder."""
        self.memory.leave(holder)
        owner, size = self.held.pop(holder)
        self.used -= size
        self._by_owner[owner] -= size
        if not self._by_owner[owner]:
            del self._by_owner[owner]

    async def turn(self, holder: object, owner: str, key: Key, size: int, patience_s: float) -> None:
        """Wait until a call is in `held`, or its partition is not stalled any more. Raises OVERLOADED."""
        turn: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._line[turn] = _Waiter(holder, owner, key, size)
        try:
            await asyncio.wait((turn,), timeout=patience_s)
        finally:
            self._line.pop(turn, None)
        if not turn.done():
            if self.used >= self.limit:
                raise self.refusal(key)
            self.add(holder, owner, size)  # the room is still growing, which only delays a call

    def _admit(self) -> None:
        waits = {key: self.would_wait(key) for key in {waiter.key for waiter in self._line.values()}}
        for turn, (holder, owner, key, size) in list(self._line.items()):
            if waits[key]:
                if not self.has_room(owner):
                    continue
                self.add(holder, owner, size)
            del self._line[turn]
            turn.set_result(None)

    def refusal(self, key: Key) -> PenstockError:
        """Return the error for a write that cannot wait here. It has had no effect."""
        state = self._look_up(key)
        name = f"partition {key[1]} of {state.topic!r}" if state else "the partition"
        trouble = "has no leader" if state and not state.has_leader else "does not answer"
        text = f"{name} {trouble}, and this node has no room for more writes that wait like that; try again"
        return PenstockError(Reason.OVERLOADED, text)
