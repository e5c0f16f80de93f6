"""Detects stalls on this node: of partitions, coordinators, groups, transactions and subscribers.

A stall that the cluster causes is a problem. One that an application causes is a warning, which names the application.
There is no cost per batch: each round compares its observations with those of the previous one. No IO and no clock.
A round is a generator. It yields the cost of each piece of work, so that RoundRunner can spread it over several ticks.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass

from penstock.internal.v1.conditions_pb2 import ListConditionsResponse
from penstock.node.coordinators.group.client_assigned.core import ClassicGroupPhase
from penstock.node.coordinators.group.coordinator import GroupCoordinator
from penstock.node.coordinators.internal_log.coordinator import BaseCoordinator, CoordinatorState
from penstock.node.coordinators.transaction.coordinator import TransactionCoordinator
from penstock.node.partitions import Partition
from penstock.node.services.health.problems import partitions_text
from penstock.node.services.health.rounds import RoundRunner
from penstock.raft.metadata.image import ConsumerGroupMetadata, MetadataImage
from penstock.storage import PartitionKey

STALL_MS = 10_000
"""The cluster's own work counts as stalled after this time. By default, a change of leaders takes less."""
WAIT_MS = 25_000
"""A wait that an application causes is reported after this time."""
ROUND_MS = 2_000
NAMED = 10
"""The maximum number of problems per reason that a node names. One more counts the rest."""


@dataclass(frozen=True, slots=True)
class ProgressSources:
    """The parts of a node that must make progress."""

    node_id: int
    image: Callable[[], MetadataImage]
    is_serving: Callable[[], bool]
    replica: Callable[[PartitionKey], Partition | None]
    coordinators: Callable[[], Iterable[BaseCoordinator]]
    uncommitted: Callable[[str], tuple[str, int] | None]
    """Returns a partition in which a group's lag grows without a commit, and for how many ms it has."""
    subscribers: Callable[[], Iterable[tuple[str, int]]]
    """Returns the group of each subscriber with unacknowledged records, and when its oldest response was sent."""


class ProgressMonitor:
    """The monitor of this node's progress."""

    def __init__(self, sources: ProgressSources) -> None:
        self._node = sources
        self._rounds = RoundRunner(self._look, ROUND_MS)
        self._former: dict[Hashable, tuple[int, int]] = {}
        """The previous round's waits: when each began, and for a partition the offset that its HW must reach."""
        self._present = self._former  # the same for the round in progress
        self._next = self._found = ListConditionsResponse()  # the findings of this round, and of the last one
        self._unnamed = Counter[tuple[str, bool]]()
        """How many findings of this round are beyond NAMED, by reason and whether they are problems."""
        self._served_ms: int | None = None
        self.has_members = False
        """Whether any group of this node has members."""

    def tick(self, now_ms: int) -> None:
        """Continue the current round of checks."""
        if self._served_ms is None or self._node.is_serving():
            self._served_ms = now_ms
        self._rounds.tick(now_ms)

    def found(self) -> ListConditionsResponse:
        """Return BROKER_NOT_SERVING if that applies, or else the last round's findings. Do not change the result."""
        age_ms = 0 if self._served_ms is None else self._rounds.now_ms - self._served_ms
        if age_ms < STALL_MS or self._node.is_serving():
            return self._found
        node_id, response = self._node.node_id, ListConditionsResponse()
        text = f"broker {node_id} runs, but serves nobody: no controller admits it, or its metadata is behind"
        response.problems.add(
            reason="BROKER_NOT_SERVING", message=text, metadata={"node_id": str(node_id)}, age_ms=age_ms
        )
        return response

    def _look(self) -> Iterator[int]:
        self._present, self._next, self.has_members = {}, ListConditionsResponse(), False
        if self._node.is_serving():  # otherwise its metadata may be old, and it has a problem that says more
            yield from self._of_partitions()
            for coordinator in self._node.coordinators():
                yield from self._of_coordinator(coordinator)
            self._of_subscribers()
        self._report_unnamed()
        self._former, self._found = self._present, self._next

    def _waited_ms(self, key: Hashable, end_offset: int = 0) -> int:
        """Note that something is waited for, and return for how long it has been."""
        since_ms, _ = self._present[key] = self._former.get(key) or (self._rounds.now_ms, end_offset)
        return self._rounds.now_ms - since_ms

    def _report(self, reason: str, text: str, age_ms: int, *, is_problem: bool = False, **names: str) -> None:
        section = self._next.problems if is_problem else self._next.warnings
        if sum(one.reason == reason for one in section) < NAMED:
            section.add(
                reason=reason, message=text, metadata={"node_id": str(self._node.node_id)} | names, age_ms=age_ms
            )
        else:
            self._unnamed[reason, is_problem] += 1

    def _report_unnamed(self) -> None:
        node_id = self._node.node_id
        for (reason, is_problem), count in self._unnamed.items():
            text = f"broker {node_id} has {count} more of this kind than the {NAMED} that it names"
            section = self._next.problems if is_problem else self._next.warnings
            section.add(reason=reason, message=text, metadata={"node_id": str(node_id)})
        self._unnamed.clear()

    # ---- partitions

    def _of_partitions(self) -> Iterator[int]:
        """Check the partitions that the metadata lists, so that a leadership that never begins is noticed too."""
        # `stalled` maps the followers that are waited for to their partitions, as (age in ms, topic, index).
        node_id, stalled = self._node.node_id, dict[tuple[int, ...], list[tuple[int, str, int]]]()
        for topic in self._node.image().topics.values():
            for index in [info.partition for info in topic.partitions if info.leader == node_id]:
                replica = self._node.replica(key := PartitionKey(topic.topic_id, index))
                if (replica is None or not replica.is_all_committed) and (ms := self._stalled_ms(key, replica)):
                    leader = replica and replica.shell.core and replica.shell.core.leader
                    awaited = leader.lacking(self._present[key][1]) if leader else ()
                    stalled.setdefault(awaited, []).append((ms, topic.name, index))
                yield 2
        for awaited, partitions in stalled.items():
            why = f"brokers {list(awaited)}" if awaited else "its own disk, or for its leadership to begin"
            text = f"broker {node_id} acknowledges nothing in {partitions_text(partitions)}: it waits for {why}"
            names = {"peer_id": str(awaited[0])} if awaited else {}
            self._report("PARTITION_STALLED", text, max(partitions)[0], is_problem=True, **names)

    def _stalled_ms(self, key: PartitionKey, replica: Partition | None) -> int:
        """Return how long the oldest append has waited, or 0 if that is below STALL_MS or the ISR is too small."""
        mark, end = (0, 0) if replica is None else (replica.high_watermark, replica.log_end_offset)
        lacks_replicas = replica is not None and replica.lacks_replicas
        if key in self._former and mark >= self._former[key][1]:  # the awaited offset is committed
            del self._former[key]
        if lacks_replicas and mark >= end:
            return 0
        waited_ms = self._waited_ms(key, max(end, mark + 1))
        return waited_ms if waited_ms >= STALL_MS and not lacks_replicas else 0

    # ---- coordinators, with their groups and transactions

    def _of_coordinator(self, coordinator: BaseCoordinator) -> Iterator[int]:
        partition = coordinator.partition
        if coordinator.state is not CoordinatorState.ACTIVE:
            if not partition.lacks_replicas and (age_ms := self._waited_ms(partition)) >= 2 * STALL_MS:
                what = "is still loading" if coordinator.state is CoordinatorState.LOADING else "has stopped"
                text = f"the coordinator of partition {partition.name} on broker {self._node.node_id} {what}"
                self._report("COORDINATOR_STALLED", text, age_ms, is_problem=True)
        elif isinstance(coordinator, TransactionCoordinator):
            self._of_transactions(coordinator)
        elif isinstance(coordinator, GroupCoordinator):
            for group in self._node.image().groups_of(coordinator.index):
                self._of_group(coordinator, group)
                yield 2 + sum(1 + len(member.owned) for member in group.members.values())

    def _of_group(self, coordinator: GroupCoordinator, group: ConsumerGroupMetadata) -> None:
        name, classic = group.group_id, coordinator.client_assigned.find(group.group_id)
        has_members = bool(group.members) or coordinator.client_assigned.has_members(name)
        self.has_members |= has_members
        if has_members and (uncommitted := self._node.uncommitted(name)):
            text = f"group {name!r} has members, but commits nothing in {uncommitted[0]}, where its lag grows"
            self._report("GROUP_STALLED", text, uncommitted[1], group=name)
        rebalancing = [one for one in group.members.values() if one.owned.keys() != one.target]
        if holder := next((one for one in rebalancing if one.owned.keys() - one.target), None):
            why = f"member {holder.member_id!r} of client {holder.client_id!r} does not give up its partitions"
        elif classic is not None and classic.phase in {ClassicGroupPhase.JOINING, ClassicGroupPhase.SYNCING}:
            why = "not all members have joined again and taken their assignment"
        elif rebalancing and coordinator.membership.is_committing(name):
            why = "a commit or a transaction with its offsets has not ended"
        else:
            if rebalancing and (age_ms := self._waited_ms((name, group.group_epoch))) >= 2 * STALL_MS:
                text = f"broker {self._node.node_id} does not give out the free partitions of group {name!r}"
                self._report("COORDINATOR_STALLED", text, age_ms, is_problem=True, group=name)
            return
        if (age_ms := self._waited_ms(name)) >= WAIT_MS:
            self._report("REBALANCE_WAITS", f"the rebalance of group {name!r} does not end: {why}", age_ms, group=name)

    def _of_transactions(self, coordinator: TransactionCoordinator) -> None:
        for name, state in coordinator.unfinished().items():
            age_ms = self._waited_ms((state.transaction, state.state))
            if state.is_decided and age_ms >= STALL_MS:
                text = f"the last transaction of {name!r} has ended, but not all its partitions and groups show that"
                self._report("TRANSACTION_STUCK", text, age_ms, is_problem=True, transactional_id=name)
            elif age_ms >= WAIT_MS:
                text = f"a transaction of {name!r} is open, and readers of committed records wait for it"
                self._report("TRANSACTION_OPEN", text, age_ms, transactional_id=name)

    def _of_subscribers(self) -> None:
        for name, sent_ms in dict(sorted(self._node.subscribers(), reverse=True)).items():  # the oldest of each group
            if (age_ms := self._rounds.now_ms - sent_ms) >= WAIT_MS:
                text = f"a subscriber of group {name!r} on broker {self._node.node_id} does not acknowledge a response"
                self._report("SUBSCRIBER_STALLED", text, age_ms, group=name)
