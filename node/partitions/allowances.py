"""Small allowances for the writes that let a team make room where room is scarce (ADRs 18, 109). Loop thread only.

A dead letter or a tombstone takes a little room, and then frees more. So a leader takes a few bytes of such writes
where it refuses all others, and takes more whenever they have had that effect.
"""

from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial

from penstock.raft.metadata.image import NodeInfo
from penstock.storage.disk_space import DiskSpaceGuard, DiskSpaceState
from penstock.v1 import common_pb2

type Charge = Callable[[], None]
"""Counts a batch against an allowance. It is called only if the batch is appended."""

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
    within_share: int = 0
    """The part of `taken` that makes the shares of other owners smaller."""

    def follow(self, usage: int) -> None:
        """Take a measure of the usage, and give back what was taken beyond its growth."""
        if usage != self.usage:
            self.usage = usage
            self.least_usage = usage if self.least_usage is None else min(self.least_usage, usage)
            self.taken = min(self.taken, usage - self.least_usage)
            self.within_share = min(self.within_share, self.taken)


class SharedAllowance:
    """Bytes that several owners share. An owner's share is half of what the others have left of theirs.

    A batch that fits into the share is always taken, so no owner can shut the others out. While all together have taken
    less than the whole, two more are: the one that crosses the end of the share, however large it is, and one that
    frees records. So all take less than twice the whole and one batch.

    When an owner's usage is measured anew, it has taken no more than that is above its lowest. So it may write again
    what it deletes, but its usage cannot creep up.
    """

    def __init__(self) -> None:
        self._accounts: dict[Hashable, _Account] = {}

    def admit(
        self, owner: Hashable, usage: int, whole_bytes: int, batch_bytes: int, *, frees_records: bool
    ) -> Charge | None:
        """Return how to count the owner's next batch, or None if it is refused."""
        own, accounts = self._accounts.get(owner) or _Account(usage), self._accounts.values()
        own.follow(usage)
        share = (whole_bytes - sum(one.within_share for one in accounts if one is not own)) // 2
        may_exceed = (own.taken < share or frees_records) and sum(one.taken for one in accounts) < whole_bytes
        if own.taken + batch_bytes > share and not may_exceed:
            return None
        return partial(self._charge, owner, own, share, batch_bytes)

    def _charge(self, owner: Hashable, account: _Account, share: int, batch_bytes: int) -> None:
        self._accounts[owner] = account
        account.taken += batch_bytes
        account.within_share = max(account.within_share, min(account.taken, share))

    def follow(self, usage_of: Callable[[Hashable], int | None]) -> None:
        """Take a measure of each owner's usage, since one that writes no more must give back too. None: start anew."""
        for owner, account in list(self._accounts.items()):
            if (usage := usage_of(owner)) is None:
                del self._accounts[owner]
            else:
                account.follow(usage)


class DeadLetterReserve:
    """What the queues' dead letters may take of the reserves of full stores, in the partitions that one node leads.

    That is a quarter of this node's reserve. Whatever leaders take, each store keeps the last quarter of its own for
    internal topics and markers.
    """

    def __init__(self, room: DiskSpaceGuard) -> None:
        self._room = room
        self._allowance = SharedAllowance()

    def admit(self, topic_id: bytes, batch_bytes: int, *, frees_records: bool = False) -> Charge | None:
        """Return how to count a batch of dead letters, or None if it must wait for room."""
        room, budget = self._room, self._room.reserve_budget()
        if room.state is DiskSpaceState.FULL and batch_bytes > budget.left - budget.kept:
            return None
        used = room.stats.used
        self._allowance.follow(lambda _: used)
        return self._allowance.admit(topic_id, used, budget.kept, batch_bytes, frees_records=frees_records)

    def renew(self) -> None:
        """Start anew, because a store that was full has room again."""
        self._allowance = SharedAllowance()
