"""Small allowances for the writes that let a team make room where room is scarce (ADRs 109, 111). Loop thread only.

A dead letter or a tombstone takes a little room, and then frees more. So a leader takes a few bytes of such writes
where it refuses all others, and takes more whenever they have had that effect.
"""

from collections.abc import Callable, Container, Hashable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from penstock.raft.metadata.image import NodeInfo
from penstock.storage.disk_space import DiskSpaceGuard, DiskSpaceState
from penstock.v1 import common_pb2

Charge = Callable[[int], None]
"""Counts the bytes of a batch against an allowance. It is called only if the batch is appended."""

_SHORT_OF_ROOM = frozenset({common_pb2.STORE_STATE_NEARLY_FULL, common_pb2.STORE_STATE_FULL})


def is_short_of_room(node: NodeInfo) -> bool:
    """Return whether a node's store is nearly full or full, according to the metadata."""
    return node.store_state in _SHORT_OF_ROOM


def first_short_of_room(
    own_id: int, room: DiskSpaceGuard, nodes: Mapping[int, NodeInfo], replicas: Iterable[int]
) -> int | None:
    """Return this node if its store is nearly full or full, or else the first such one of the replicas, or None."""
    if room.state is not DiskSpaceState.OK:
        return own_id
    return next((one for one in replicas if one != own_id and one in nodes and is_short_of_room(nodes[one])), None)


@dataclass(slots=True)
class _Account:
    usage: int
    """As it was last measured."""
    least_usage: int | None = None
    """The lowest since the first batch. What was known before that batch may have been too low."""
    taken: int = 0

    def follow(self, usage: int) -> int:
        """Take a measure of the usage. Return how many of the bytes that were taken it gives back."""
        if usage == self.usage:
            return 0
        self.usage = usage
        self.least_usage = usage if self.least_usage is None else min(self.least_usage, usage)
        returned = max(0, self.taken - (usage - self.least_usage))
        self.taken -= returned
        return returned


class SharedAllowance:
    """Bytes that several owners share. Each gets another batch while it has taken less than is left.

    So the first gets half, and cannot shut the others out. When an owner's usage is measured anew, it has taken no more
    than that is above its lowest. So it may write again what it deletes, but its usage cannot creep up.
    """

    def __init__(self) -> None:
        self._accounts: dict[Hashable, _Account] = {}
        self._taken = 0

    def admit(self, owner: Hashable, usage: int, size_bytes: int) -> Charge | None:
        """Return how to count the owner's next batch, or None if it gets none. `size_bytes`: the whole allowance."""
        account = self._accounts.get(owner)
        if account is not None:
            self._taken -= account.follow(usage)
        if (0 if account is None else account.taken) >= size_bytes - self._taken:
            return None
        return partial(self._charge, owner, usage)

    def _charge(self, owner: Hashable, usage: int, batch_bytes: int) -> None:
        self._accounts.setdefault(owner, _Account(usage)).taken += batch_bytes
        self._taken += batch_bytes

    def keep_only(self, owners: Container[Hashable]) -> None:
        """Let all other owners start anew."""
        self._accounts = {owner: account for owner, account in self._accounts.items() if owner in owners}
        self._taken = sum(account.taken for account in self._accounts.values())


class DeadLetterReserve:
    """What the queues' dead letters may take of the reserves of full stores, in the partitions that one node leads.

    That is a quarter of this node's reserve. Whatever leaders take, each store keeps the last quarter of its own for
    internal topics and markers.
    """

    def __init__(self, room: DiskSpaceGuard) -> None:
        self._room = room
        self._allowance = SharedAllowance()

    def admit(self, topic_id: bytes, batch_bytes: int) -> Charge | None:
        """Return how to count a batch of dead letters, or None if it must wait for room."""
        room, budget = self._room, self._room.reserve_budget()
        if room.state is DiskSpaceState.FULL and batch_bytes > budget.left - budget.kept:
            return None
        return self._allowance.admit(topic_id, room.figures.used, budget.kept)

    def renew(self) -> None:
        """Start anew, because a store that was full has room again."""
        self._allowance.keep_only(())
