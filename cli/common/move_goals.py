"""What the commands that move partitions want to reach, and the loop that plans and moves until it holds.

A goal holds when a new plan has no moves. A move that has begun counts as complete in a plan, so without --wait the
goal will hold when the moves have ended. With --wait, no move that it depends on may be left either. A balance also
holds when a few plans were carried out, because each new or deleted topic may disturb it again (ADR 101).
"""

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from math import inf
from typing import ClassVar

from penstock.cli.common.output import say
from penstock.cli.common.reassignments import carry_out, finish, show_plan, until_moved
from penstock.cli.settings import Settings
from penstock.client import (
    Admin,
    ChangedPartition,
    ClusterDescription,
    InvalidRequestError,
    MovePlan,
    PartitionDescription,
    PenstockError,
    PlannedMove,
    TopicDescription,
    TopicPartition,
    UnknownTopicError,
)
from penstock.protocol.reasons import Reason
from penstock.protocol.topic_settings import DEFAULT_REPLICATION_FACTOR

MAX_PLANS = 30
"""A command gives up if the cluster changes so fast that this many plans do not reach its goal."""
BALANCE_PLANS = 3
"""A balance ends when this many plans were carried out, even if the cluster has changed again."""


class MoveGoal(ABC):
    """Where a command wants partitions to be."""

    enough_plans: ClassVar[float] = inf
    """The goal counts as reached when this many plans were carried out in full."""

    @abstractmethod
    async def plan(self, admin: Admin, cluster: ClusterDescription) -> MovePlan:
        """Return the moves that are missing. Raises PenstockError if the goal cannot be reached."""

    @abstractmethod
    def depends_on(self, topic: str, partition: PartitionDescription) -> bool:
        """Return whether the goal concerns this partition. If so, --wait waits for its move, whoever has begun it."""

    def needs_move(self, partition: PartitionDescription) -> bool:
        """Return whether --wait goes on waiting for a move that another command has begun, although it is stuck."""
        del partition
        return True

    def gives_way(self, move: PlannedMove, replicas: tuple[int, ...]) -> bool:
        """Return whether to give up because somebody has sent a partition to `replicas` after this command's `move`.

        By default that is so if the move was cancelled: to begin it again would undo an operator's later decision.
        """
        return replicas == move.former

    def remarks(self, cluster: ClusterDescription) -> Iterator[str]:
        """Yield what the user might expect of the goal, but is not so."""
        del cluster
        yield from ()


def node_or_machine_text(target: int | str) -> str:
    """Return a node's id or a machine's name in words."""
    return f"{'node' if isinstance(target, int) else 'machine'} {target}"


@dataclass
class EmptyNodes(MoveGoal):
    """No replica is on a node or a machine, whose nodes are draining."""

    target: int | str
    node_ids: Collection[int]
    successor: int | None = None

    async def plan_at_once(self, admin: Admin) -> MovePlan:
        """Return the moves, whether the nodes are draining or not."""
        if isinstance(self.target, str):
            return await admin.plan_without_machine(self.target)
        return await admin.plan_without_node(self.target, self.successor)

    async def plan(self, admin: Admin, cluster: ClusterDescription) -> MovePlan:
        """Return the missing moves. Raises InvalidRequestError if there are some, and the drain was ended."""
        if not any(self._has(one.target or one.replicas) for _, one in _partitions(cluster)):
            return MovePlan(())
        plan = await self.plan_at_once(admin)
        if plan.moves and not self.is_draining(cluster):
            await self.on_undrained(admin)
        return plan

    def is_draining(self, cluster: ClusterDescription) -> bool:
        """Return whether all the nodes are draining."""
        return all(broker.draining for broker in cluster.brokers if broker.node_id in self.node_ids)

    async def on_undrained(self, admin: Admin) -> None:
        """React to a drain that has ended before the nodes are empty."""
        del admin
        text = f"{self.subject} still has partitions, and was undrained or started again: run the command again"
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)

    @property
    def subject(self) -> str:
        """The node or the machine, in words."""
        return node_or_machine_text(self.target)

    def depends_on(self, topic: str, partition: PartitionDescription) -> bool:
        """Return whether one of the nodes has a replica."""
        del topic
        return self._has(partition.replicas)

    def gives_way(self, move: PlannedMove, replicas: tuple[int, ...]) -> bool:
        """Never: `undrain` is what ends a drain. So cancelling a move that is stuck makes it choose another node."""
        del move, replicas
        return False

    def remarks(self, cluster: ClusterDescription) -> Iterator[str]:
        """Yield the replicas that a voter keeps, because no other node can take them."""
        kept = {topic.name for topic, one in _partitions(cluster) if self._has(one.target or one.replicas)}
        if kept:
            yield f"{self.subject} keeps replicas of {', '.join(sorted(kept))}: it votes, and no other can take them"

    def _has(self, replicas: Sequence[int]) -> bool:
        return any(node in self.node_ids for node in replicas)


@dataclass
class EvenNodes(MoveGoal):
    """The nodes that can take replicas are balanced. `new_node` must be one of them."""

    enough_plans = BALANCE_PLANS
    mend_spread: bool = False
    swap: bool = False
    new_node: int | None = None

    async def plan(self, admin: Admin, cluster: ClusterDescription) -> MovePlan:
        """Return the missing moves. Raises InvalidRequestError if the new node can take nothing."""
        if self.new_node is not None and (state := _left_out(cluster).get(self.new_node)):
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"node {self.new_node} can take no partitions: {state}")
        return await admin.plan_balance(mend_spread=self.mend_spread, swap=self.swap)

    def depends_on(self, topic: str, partition: PartitionDescription) -> bool:
        """Always: each partition is a part of its nodes' load."""
        del topic, partition
        return True

    def needs_move(self, partition: PartitionDescription) -> bool:
        """Only one to the new node. A balance is as good as it can be without the others."""
        return self.new_node in partition.adding

    def remarks(self, cluster: ClusterDescription) -> Iterator[str]:
        """Yield the nodes that may not be even with the others."""
        left_out = _left_out(cluster)
        for node, state in left_out.items():
            yield f"node {node} can take no partitions: {state}"
        racks_with_room = {broker.rack for broker in cluster.brokers if broker.node_id not in left_out}
        for broker in cluster.brokers:
            if broker.store_state == "full" and broker.rack and broker.rack not in racks_with_room:
                yield (
                    f"rack {broker.rack!r} of the full node {broker.node_id} has no node with room, and a balance "
                    "keeps each partition in as many racks as before: add a node to that rack"
                )


def _left_out(cluster: ClusterDescription) -> dict[int, str]:
    """Return the nodes that can take no replicas, and why."""
    states = {}
    for broker in cluster.brokers:
        if broker.fenced:
            states[broker.node_id] = "it is down"
        elif broker.draining:
            states[broker.node_id] = f"it is draining, which `penstock broker undrain {broker.node_id}` ends"
        elif broker.store_state == "full":
            states[broker.node_id] = "it is full"
    return states


@dataclass
class TopicGoal(MoveGoal):
    """A goal for one topic. It does not pass to another one that is created with the same name."""

    topic: TopicDescription

    @abstractmethod
    async def plan_for(self, admin: Admin, topic: TopicDescription) -> MovePlan:
        """Return the moves that are missing in the topic as it is now."""

    async def plan(self, admin: Admin, cluster: ClusterDescription) -> MovePlan:
        """Return the missing moves. Raises UnknownTopicError if the topic was deleted."""
        name, topic_id = self.topic.name, self.topic.topic_id
        if present := next((one for one in cluster.topics if one.topic_id == topic_id), None):
            plan = await self.plan_for(admin, present)
            if all(move.topic_id_hex == topic_id.hex() for move in plan.moves):
                return plan
        raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {name!r} was deleted meanwhile", {"topic": name})

    def depends_on(self, topic: str, partition: PartitionDescription) -> bool:
        """Return whether it is a partition of the topic."""
        del partition
        return topic == self.topic.name


@dataclass
class ReplicationFactor(TopicGoal):
    """Each partition of a topic has this number of replicas."""

    factor: int

    async def plan_for(self, admin: Admin, topic: TopicDescription) -> MovePlan:
        """Return the missing moves."""
        return await admin.plan_replication_factor(topic.name, self.factor)

    async def confirm(self, admin: Admin) -> None:
        """Tell the cluster that a number below the default is chosen, even if nothing has to move. Then it stays."""
        topic, first = self.topic, self.topic.partitions[0]
        if len(first.replicas) == self.factor < DEFAULT_REPLICATION_FACTOR and not first.target:
            stay = PlannedMove(topic.name, first.partition, first.replicas, first.replicas, 0, topic.topic_id.hex())
            await admin.apply_plan(MovePlan((stay,)))

    def gives_way(self, move: PlannedMove, replicas: tuple[int, ...]) -> bool:
        """Return whether somebody has chosen another number since."""
        del move
        return len(replicas) != self.factor


@dataclass
class ChosenNodes(TopicGoal):
    """Some partitions of a topic, or all, are on these nodes. Several partitions have their leaders spread."""

    node_ids: tuple[int, ...]
    partitions: Collection[int]
    """Empty means all."""

    async def plan_for(self, admin: Admin, topic: TopicDescription) -> MovePlan:
        """Return the missing moves."""
        chosen, nodes = sorted(self.partitions) or range(len(topic.partitions)), self.node_ids
        starts = {index: index % len(nodes) if nodes and len(chosen) > 1 else 0 for index in chosen}
        return await admin.plan_replicas(
            {TopicPartition(topic.name, index): nodes[at:] + nodes[:at] for index, at in starts.items()}
        )

    def depends_on(self, topic: str, partition: PartitionDescription) -> bool:
        """Return whether it is one of the partitions."""
        return topic == self.topic.name and (not self.partitions or partition.partition in self.partitions)

    def gives_way(self, move: PlannedMove, replicas: tuple[int, ...]) -> bool:
        """Return whether somebody has cancelled the move, or chosen other nodes since."""
        return replicas == move.former or set(replicas) != set(move.replicas)


def _partitions(cluster: ClusterDescription) -> Iterator[tuple[TopicDescription, PartitionDescription]]:
    return ((topic, one) for topic in cluster.topics for one in topic.partitions)


# ---- The loop.

type _Key = tuple[str, int]
"""A topic's id in hex, and a partition."""


def _key(move: PlannedMove) -> _Key:
    return move.topic_id_hex, move.partition


@dataclass
class GoalPursuit:
    """One command's attempt to reach a goal, and what it has done for that."""

    admin: Admin
    goal: MoveGoal
    _begun: dict[_Key, list[PlannedMove]] = field(default_factory=dict)
    _refused: dict[_Key, tuple[PlannedMove, PenstockError]] = field(default_factory=dict)
    """The moves that the goal needs and that are not tried again, unless a later plan chooses other nodes."""
    _stuck: set[TopicPartition] = field(default_factory=set)
    """The moves of other commands that the goal does not need, and that have made no progress."""

    @property
    def refused(self) -> list[ChangedPartition]:
        """The partitions that keep the goal from holding."""
        return [ChangedPartition(move.topic, move.partition, error) for move, error in self._refused.values()]

    @property
    def moves(self) -> MovePlan:
        """All moves, begun or refused, as one plan: each partition from where it first was to where it last went."""
        merged = {
            key: replace(moves[-1], former=moves[0].former, copy_bytes=sum(move.copy_bytes for move in moves))
            for key, moves in self._begun.items()
        }
        merged |= {key: move for key, (move, _) in self._refused.items()}
        return MovePlan(tuple(sorted(merged.values(), key=lambda move: (move.topic, move.partition))))

    def moving(self, cluster: ClusterDescription) -> set[TopicPartition]:
        """Return the partitions that the goal waits for."""
        return {
            TopicPartition(topic.name, one.partition)
            for topic, one in _partitions(cluster)
            if one.target and self.goal.depends_on(topic.name, one)
        } - self._stuck

    def _optional(self, cluster: ClusterDescription) -> set[TopicPartition]:
        return {
            TopicPartition(topic.name, one.partition)
            for topic, one in _partitions(cluster)
            if (topic.topic_id.hex(), one.partition) not in self._begun and not self.goal.needs_move(one)
        }

    async def run(self, *, wait: bool) -> ClusterDescription:
        """Plan and move until the goal holds, or only `refused` moves are missing. Return the cluster as it is then.

        Raises the errors of the goal's plans, and PARTITION_CHANGED after MAX_PLANS.
        """
        carried_out = 0
        for _ in range(MAX_PLANS):
            before = await self.admin.describe_cluster()
            if self._gives_way(before):
                return before
            if carried_out >= self.goal.enough_plans and not (wait and self.moving(before)):
                say(f"the cluster keeps changing: it is balanced as it was at the last of {carried_out} plans")
                return before
            moves = self._untried(await self.goal.plan(self.admin, before))
            if not await self._begin(moves):
                continue
            carried_out += 1
            after = await self.admin.describe_cluster()
            if wait and (moving := self.moving(after)):
                self._stuck |= await until_moved(self.admin, moving, self._optional(after))
            elif not moves and self._is_settled(before, after, wait=wait):
                return after
        text = f"partitions still have to move after {MAX_PLANS} plans, as the cluster keeps changing"
        raise PenstockError(Reason.PARTITION_CHANGED, f"{text}: run the command again")

    def _is_settled(self, before: ClusterDescription, after: ClusterDescription, *, wait: bool) -> bool:
        """Return whether an empty plan that was made between two descriptions shows that the goal holds."""
        if wait and self.moving(before):
            return False  # the plan took these moves for complete, but they may have been cancelled
        return self._concerned(after) <= self._concerned(before)

    def _concerned(self, cluster: ClusterDescription) -> set[_Key]:
        return {
            (topic.topic_id.hex(), one.partition)
            for topic, one in _partitions(cluster)
            if self.goal.depends_on(topic.name, one)
        }

    def _gives_way(self, cluster: ClusterDescription) -> bool:
        """Forget the moves of deleted topics. Return whether somebody has overruled others, which count as refused."""
        present = {
            (topic.topic_id.hex(), one.partition): one.target or one.replicas for topic, one in _partitions(cluster)
        }
        self._begun = {key: moves for key, moves in self._begun.items() if key in present}
        overruled = [moves[-1] for key, moves in self._begun.items() if self.goal.gives_way(moves[-1], present[key])]
        for move in overruled:
            text = f"its move to {list(move.replicas)} was cancelled or changed: it goes to {list(present[_key(move)])}"
            self._refused[_key(move)] = move, PenstockError(Reason.PARTITION_CHANGED, text)
        return bool(overruled)

    def _untried(self, plan: MovePlan) -> list[PlannedMove]:
        """Return the moves that were not refused before. Refusals of moves that are no longer needed are forgotten."""
        needed = {_key(move): move for move in plan.moves if move.replicas != move.former}
        self._refused = {
            key: (move, error)
            for key, (move, error) in self._refused.items()
            if key in needed and needed[key].replicas == move.replicas
        }
        return [move for key, move in needed.items() if key not in self._refused]

    async def _begin(self, moves: Sequence[PlannedMove]) -> bool:
        """Begin moves, except of deleted topics. Return whether all did: if not, the next plan need not wait."""
        results = await self.admin.apply_plan(MovePlan(tuple(moves)))
        for move, result in zip(moves, results, strict=True):
            if result.error is None:
                self._begun.setdefault(_key(move), []).append(move)
                self._stuck.discard(TopicPartition(move.topic, move.partition))
            elif result.error.reason not in {Reason.PARTITION_CHANGED, Reason.UNKNOWN_TOPIC}:
                self._refused[_key(move)] = move, result.error
        return all(one.error is None or one.error.reason is Reason.UNKNOWN_TOPIC for one in results)


async def reach(settings: Settings, admin: Admin, goal: MoveGoal, *, wait: bool) -> int:
    """Move partitions until the goal holds, and show the moves. Returns the exit code. --dry-run shows one plan."""
    if settings.dry_run:
        return await carry_out(settings, admin, await goal.plan(admin, await admin.describe_cluster()), wait=False)
    pursuit = GoalPursuit(admin, goal)
    cluster = await pursuit.run(wait=wait)
    moves, refused, moving = pursuit.moves, pursuit.refused, pursuit.moving(cluster)
    show_plan(settings, moves, refused, complete=wait and not moving, moving=len(moving))
    for line in () if refused else goal.remarks(cluster):
        say(line)
    return finish(settings, refused)
