"""The blocking admin client, generated from the asyncio one by `make blocking`: do not edit."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal, Self

import grpc

from penstock.client.admin import admin as _admin
from penstock.client.admin.access import (
    AccessCheck,
    Acl,
    AclFilter,
    CreatedToken,
    Identity,
    Operation,
    ResourceType,
    UserDescription,
)
from penstock.client.admin.clients import BrokerClients
from penstock.client.admin.descriptions import (
    BrokerDescription,
    BrokerLogs,
    BrokerUsage,
    ClusterDescription,
    DamagedRange,
    HealthReport,
    StoreCheck,
    StoreRoom,
    TopicDescription,
    TrimmedPartition,
)
from penstock.client.admin.groups import (
    AlteredOffset,
    GroupDescription,
    GroupEvent,
    GroupLag,
    GroupState,
    GroupSummary,
    OffsetReset,
    ResetPoint,
)
from penstock.client.admin.move_plans import MovePlan
from penstock.client.admin.queues import (
    JobLease,
    JobOutcome,
    PausedQueue,
    PurgedJobs,
    QueueDescription,
    QueueOffset,
    QueueResetPoint,
    QueueSettings,
    QueueStart,
    QueueSummary,
    RetriedJobs,
)
from penstock.client.admin.quotas import Quota, QuotaUsage
from penstock.client.admin.reassignments import ChangedPartition, DowntimeCheck, Reassignment
from penstock.client.admin.schemas import Compatibility, SchemaCheck, SchemaReference, SchemaVersion, SubjectList
from penstock.client.admin.topic_config import ConfigValue
from penstock.client.admin.transactions import TransactionDescription, TransactionList, TransactionState
from penstock.client.admin.trimming import TrimPoint
from penstock.client.blocking.base import BlockingClient
from penstock.client.records import (
    BeforeEnd,
    CommitPoint,
    CommittedOffset,
    Isolation,
    PartitionOffset,
    Timestamp,
    TopicPartition,
)
from penstock.client.schemas.codec import Format


class Admin(BlockingClient):
    """The blocking admin client. Use it in `with`. Threads may share it. See penstock.client.Admin."""

    def __init__(
        self,
        bootstrap: str | Sequence[str],
        *,
        timeout_ms: int | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        address_map: Mapping[str, str] | None = None,
    ) -> None:
        super().__init__()
        self._note_settings(bootstrap, credentials, address_map)
        self._inner = _admin.Admin(bootstrap, timeout_ms=timeout_ms, credentials=credentials, address_map=address_map)

    def __enter__(self) -> Self:
        self.open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def open(self) -> None:
        """Open the client. It starts with the first call, in the process that makes it."""
        self._start_later(self._inner.open)

    def close(self) -> None:
        """Close the connections."""
        self._stop_after(self._inner.close)

    def create_topic(
        self,
        name: str,
        partitions: int | None = None,
        replication_factor: int | None = None,
        config: Mapping[str, ConfigValue] | None = None,
        assignments: Sequence[Sequence[int]] | None = None,
        *,
        validate_only: bool = False,
    ) -> TopicDescription:
        """Create a topic. The default `partitions` and `replication_factor` are the cluster's.

        `assignments` names the nodes of each partition's replicas instead. The call has a request id, so it is retried
        after a lost answer. Raises TopicExistsError and InvalidRequestError.
        """
        return self._run(
            self._inner.create_topic(
                name, partitions, replication_factor, config, assignments, validate_only=validate_only
            )
        )

    def delete_topic(self, name: str, *, validate_only: bool = False) -> None:
        """Delete a topic and its records. Raises UnknownTopicError, and OutcomeUnknownError if the answer was lost."""
        self._run(self._inner.delete_topic(name, validate_only=validate_only))

    def list_topics(self, *, include_internal: bool = False) -> list[TopicDescription]:
        """Return all topics, sorted by name."""
        return self._run(self._inner.list_topics(include_internal=include_internal))

    def stored_bytes(self, topics: Iterable[TopicDescription]) -> dict[str, int]:
        """Return the bytes of all replicas of these topics by name, as they count for the quota `stored_bytes`.

        It waits at most 2 s for the nodes. A topic is missing if no replica of one of its partitions has answered.
        """
        return self._run(self._inner.stored_bytes(topics))

    def describe_topic(self, name: str) -> TopicDescription:
        """Return one topic. Raises UnknownTopicError."""
        return self._run(self._inner.describe_topic(name))

    def alter_topic(
        self,
        name: str,
        config: Mapping[str, ConfigValue] | None = None,
        *,
        reset: Iterable[str] = (),
        validate_only: bool = False,
    ) -> TopicDescription:
        """Change the settings in `config`, and set those named in `reset` to their defaults. Keep the others."""
        return self._run(self._inner.alter_topic(name, config, reset=reset, validate_only=validate_only))

    def add_partitions(self, name: str, partitions: int, *, validate_only: bool = False) -> TopicDescription:
        """Increase the number of partitions to `partitions`. This changes the partitions of keys."""
        return self._run(self._inner.add_partitions(name, partitions, validate_only=validate_only))

    def list_offsets(
        self,
        topic: str,
        position: Literal["earliest", "latest"] | Timestamp | BeforeEnd | str = "latest",
        *,
        partitions: Iterable[int] | None = None,
        isolation: Isolation | None = None,
    ) -> list[PartitionOffset]:
        """Return the offsets at a position in all or some partitions of a topic. The leaders answer.

        A position can be a text like "-100", "-2h" or "2026-01-31", but no offset.

        The offsets are those of a `Consumer` with its defaults: "latest" is its `end_offsets`, and none lies behind an
        open transaction. With `isolation`, "latest" is how far such readers get: "read_committed" gives the last stable
        offset, and "read_uncommitted" the end of the log.
        """
        return self._run(self._inner.list_offsets(topic, position, partitions=partitions, isolation=isolation))

    def trim_topic(
        self,
        topic: str,
        before: TrimPoint | Mapping[int, TrimPoint],
        *,
        partitions: Iterable[int] | None = None,
        topic_id: bytes | None = None,
    ) -> list[TrimmedPartition]:
        """Permanently delete the oldest records of all or some partitions of a topic. Return a result for each.

        `before` is the first offset to keep, at most the high watermark. Or it is a Timestamp: the first record at that
        time or later is kept. Or it is "everything": all records that were committed when the call began. Or it is the
        text of any other position, like "-7d" or "2026-01-31". A mapping has one of these for each partition. The call
        can be repeated without harm, also after an OutcomeUnknownError in a result. The results contain the errors of
        single partitions. An error that is raised came before any deletion. With `topic_id`, a topic that has another
        id by now raises UnknownTopicError. In a dead-letter topic, the log start stays below a letter that a retried
        job needs, and the queue drops the later letters.
        """
        return self._run(self._inner.trim_topic(topic, before, partitions=partitions, topic_id=topic_id))

    def describe_cluster(self) -> ClusterDescription:
        """Return the brokers and topics at one metadata version."""
        return self._run(self._inner.describe_cluster())

    def cluster_id(self) -> str:
        """Return the id of the cluster that answers."""
        return self._run(self._inner.cluster_id())

    def list_brokers(self) -> list[BrokerDescription]:
        """Return all registered nodes, sorted by id."""
        return self._run(self._inner.list_brokers())

    def health(self) -> HealthReport:
        """Return whether all partitions are served and fully replicated, and the problems if not."""
        return self._run(self._inner.health())

    def broker_usage(self) -> list[BrokerUsage]:
        """Return what each registered node's process uses, sorted by id. A node that does not answer has an `error`."""
        return self._run(self._inner.broker_usage())

    def list_clients(self, *, measure_ms: int = 1_000) -> list[BrokerClients]:
        """Measure each node's usage by clients for `measure_ms`. A node that does not answer has an `error`."""
        return self._run(self._inner.list_clients(measure_ms=measure_ms))

    def list_logs(
        self,
        node_ids: Iterable[int] | None = None,
        *,
        topics: Iterable[str] | None = None,
        strays_only: bool = False,
    ) -> list[BrokerLogs]:
        """Return the logs in the stores of all or some nodes, by node. A node that does not answer has an `error`.

        `topics` selects the logs of these topics. Raises UnknownTopicError, and for an unknown node
        InvalidRequestError.
        """
        return self._run(self._inner.list_logs(node_ids, topics=topics, strays_only=strays_only))

    def check_downtime(
        self, node_id: int, *, reserve: bool = False, renew: bool = False, allow_under_min_isr: bool = False
    ) -> DowntimeCheck:
        """Return whether a node may go offline for a while, as for a restart. Raises InvalidRequestError.

        Pass `reserve` if you will stop the node: after a yes, no other node may go offline until this one has restarted
        and is in sync, or `reserved_ms` are over. Nor does a second call for this node get a yes, unless it passes
        `renew` to say that the reservation is its own. The time then starts again. With `allow_under_min_isr`, topics
        that need all their replicas are no objection: they refuse writes meanwhile.
        """
        return self._run(
            self._inner.check_downtime(node_id, reserve=reserve, renew=renew, allow_under_min_isr=allow_under_min_isr)
        )

    def check_machine_downtime(
        self, machine: str, *, reserve: bool = False, renew: bool = False, allow_under_min_isr: bool = False
    ) -> DowntimeCheck:
        """Like `check_downtime`, for all nodes of a machine at once. Raises InvalidRequestError if it has none."""
        return self._run(
            self._inner.check_machine_downtime(
                machine, reserve=reserve, renew=renew, allow_under_min_isr=allow_under_min_isr
            )
        )

    def release_downtime(self, node_id: int = 0, *, machine: str = "") -> bool:
        """End the reservation of a node, or of a machine, that will not stop after all. Return whether it held one."""
        return self._run(self._inner.release_downtime(node_id, machine=machine))

    def retire_broker(self, node_id: int, *, unregister: bool = False, validate_only: bool = False) -> None:
        """Move all leaderships off a node, and give it no new partition until `undrain_broker` or its next start.

        With `unregister`, the cluster forgets the node: it must have stopped, have no partitions, and be no voter.
        Raises InvalidRequestError.
        """
        self._run(self._inner.retire_broker(node_id, unregister=unregister, validate_only=validate_only))

    def undrain_broker(self, node_id: int, *, validate_only: bool = False) -> bool:
        """Undo `retire_broker` for a running node. Return whether it was draining. Moves of partitions go on.

        Raises InvalidRequestError if there is no such node, UnavailableError if it is down or stopping, and
        OutcomeUnknownError: then repeat the call.
        """
        return self._run(self._inner.undrain_broker(node_id, validate_only=validate_only))

    def compact_store(self, node_id: int, *, validate_only: bool = False) -> StoreRoom:
        """Start to compact a node's store, so that it returns unused space to the disk. Return the sizes from before.

        The node leaves the cluster, copies its store, comes back with a higher node_epoch and catches up. Raises
        InvalidRequestError if there is no such node. Raises UnavailableError if the cluster needs the node now, if the
        disk has no space for the copy, or if the node does not serve. Raises OutcomeUnknownError if the answer was
        lost.
        """
        return self._run(self._inner.compact_store(node_id, validate_only=validate_only))

    def check_store(
        self, node_id: int, topic: str | None = None, *, on_progress: Callable[[StoreCheck], object] | None = None
    ) -> StoreCheck:
        """Have a node check its store, or its logs of a topic, and wait for the repairs. The timeout is per step."""
        return self._run(self._inner.check_store(node_id, topic, on_progress=on_progress))

    def give_up_records(
        self, topic: str, partition: int, *, force: bool = False, validate_only: bool = False
    ) -> tuple[DamagedRange, ...]:
        """Give up and return the damaged records that no replica has. `validate_only` returns all damaged ones.

        May be repeated. Raises UnavailableError if there is no leader, or without `force` if a replica may have them.
        """
        return self._run(self._inner.give_up_records(topic, partition, force=force, validate_only=validate_only))

    def store_room(self, node_id: int) -> StoreRoom:
        """Return the size of a node's store, also if it cannot be compacted now. Raises as `compact_store` does."""
        return self._run(self._inner.store_room(node_id))

    def add_voter(self, node_id: int, *, validate_only: bool = False) -> None:
        """Begin to make a running node a voter. A node that is one already stays one.

        Raises InvalidRequestError: the node is unknown or down, its machine has a voter, there are 5 voters, or another
        one is being changed.
        """
        self._run(self._inner.add_voter(node_id, validate_only=validate_only))

    def remove_voter(self, node_id: int, *, validate_only: bool = False) -> None:
        """Begin to remove a node from the voters. The node may be down. It keeps its partitions.

        Raises InvalidRequestError: the node is unknown, the other voters would have no majority, or another one is
        being changed.
        """
        self._run(self._inner.remove_voter(node_id, validate_only=validate_only))

    def reassign_partitions(
        self, replicas: Mapping[TopicPartition, Sequence[int] | None], *, validate_only: bool = False
    ) -> list[ChangedPartition]:
        """Give partitions to other nodes while they are used. Return a result for each when the moves have begun.

        The first node is the preferred leader. The number of nodes becomes the replication factor. None cancels a
        reassignment in progress. A partition always has at least as many copies as before, or as it will have. The
        moves go on without this client; `list_reassignments` shows them. Raises UnknownTopicError, and
        OutcomeUnknownError if the answer was lost; reading the partitions again shows what was done.
        """
        return self._run(self._inner.reassign_partitions(replicas, validate_only=validate_only))

    def apply_plan(self, plan: MovePlan, *, validate_only: bool = False) -> list[ChangedPartition]:
        """Begin the moves of a plan, like `reassign_partitions`, but only of partitions that are as it found them.

        One that has got other replicas since has the error PARTITION_CHANGED, and one whose topic was deleted has
        UNKNOWN_TOPIC, also if it was created again. The others move: plan again for the rest.
        """
        return self._run(self._inner.apply_plan(plan, validate_only=validate_only))

    def list_reassignments(self) -> list[Reassignment]:
        """Return the reassignments in progress with what is copied so far, by topic and partition."""
        return self._run(self._inner.list_reassignments())

    def elect_preferred_leaders(self, partitions: Iterable[TopicPartition] | None = None) -> list[ChangedPartition]:
        """Make the first replica of each partition its leader, if it is in sync. Return a result for each.

        None means all partitions, and returns those that had another leader. The controller does the same by itself
        some time after a node has returned. Raises UnknownTopicError.
        """
        return self._run(self._inner.elect_preferred_leaders(partitions))

    def plan_replication_factor(self, topic: str, replication_factor: int) -> MovePlan:
        """Plan another number of replicas for a topic. Raises UnknownTopicError, and InvalidRequestError if impossible.

        Racks are used evenly, then the nodes with the fewest bytes. The preferred leaders stay.
        """
        return self._run(self._inner.plan_replication_factor(topic, replication_factor))

    def set_copy_throttle(self, bytes_per_second: int | None) -> None:
        """Set how fast each node copies moving partitions. 0 means no limit, and None the node's own setting.

        `describe_cluster` shows it.
        """
        self._run(self._inner.set_copy_throttle(bytes_per_second))

    def plan_balance(self, *, mend_spread: bool = False, swap: bool = False) -> MovePlan:
        """Plan an even spread of bytes and preferred leaders over the nodes, in all and of each topic.

        No partition gets fewer copies. With `mend_spread`, or if nodes name machines, each first gets as many machines
        and racks as it can; otherwise none gets fewer racks. With `swap`, nodes that are even exchange replicas to
        spread large topics. Reassignments in progress count as complete.
        """
        return self._run(self._inner.plan_balance(mend_spread=mend_spread, swap=swap))

    def plan_without_node(self, node_id: int, successor: int | None = None) -> MovePlan:
        """Plan to move every replica of a node to other nodes, the successor first. The node may be down.

        Raises InvalidRequestError if a partition needs more nodes than are left, or a node is unknown or down.
        """
        return self._run(self._inner.plan_without_node(node_id, successor))

    def plan_without_machine(self, machine: str) -> MovePlan:
        """Plan to move every replica of a machine's nodes to other machines. The nodes may be down.

        Raises InvalidRequestError if a partition needs more machines than are left, or the machine has no nodes.
        """
        return self._run(self._inner.plan_without_machine(machine))

    def plan_replicas(self, replicas: Mapping[TopicPartition, Sequence[int]]) -> MovePlan:
        """Return the plan for moving partitions to these nodes. Partitions that are there already are left out.

        Raises UnknownTopicError and UnknownPartitionError.
        """
        return self._run(self._inner.plan_replicas(replicas))

    def list_groups(self, states: Iterable[GroupState] | None = None) -> list[GroupSummary]:
        """Return all groups, or those in one of the `states`, sorted by id."""
        return self._run(self._inner.list_groups(states))

    def describe_group(self, group_id: str, *, lag: bool = True) -> GroupDescription:
        """Return a group's members and partitions. With `lag`, the leaders of the partitions are asked for their ends.

        A partition whose leader does not answer has an `error` and no lag.
        """
        return self._run(self._inner.describe_group(group_id, lag=lag))

    def group_lag(self, group_id: str) -> GroupLag:
        """Return how far a group is behind, in offsets and in time. The group may have no members."""
        return self._run(self._inner.group_lag(group_id))

    def group_history(self, group_id: str, limit: int = 100) -> list[GroupEvent]:
        """Return the latest `limit` commits and rebalances that __offsets still has, the oldest first."""
        return self._run(self._inner.group_history(group_id, limit))

    def delete_group(self, group_id: str, *, validate_only: bool = False) -> None:
        """Delete a group without members, and its offsets.

        Raises GroupNotEmptyError, and OutcomeUnknownError if the answer was lost.
        """
        self._run(self._inner.delete_group(group_id, validate_only=validate_only))

    def group_offsets(
        self, group_id: str, partitions: Iterable[TopicPartition] | None = None
    ) -> dict[TopicPartition, CommittedOffset]:
        """Return the committed offsets of a group, for all partitions or for `partitions`, as far as there are any."""
        return self._run(self._inner.group_offsets(group_id, partitions))

    def alter_offsets(self, group_id: str, offsets: Mapping[TopicPartition, int | CommitPoint]) -> list[AlteredOffset]:
        """Commit offsets for a group without members. Create the group if needed. Return the results in order.

        While the group has members, each result has a GroupNotEmptyError. The call can be repeated without harm.
        """
        return self._run(self._inner.alter_offsets(group_id, offsets))

    def reset_offsets(
        self,
        group_id: str,
        to: ResetPoint,
        *,
        topics: Iterable[str] | None = None,
        partitions: Iterable[TopicPartition] | None = None,
        validate_only: bool = False,
    ) -> list[OffsetReset]:
        """Move the committed offsets of a group without members. Return the results by topic and partition.

        This applies to all partitions of `topics`, and to `partitions`. Without both, it applies to all partitions with
        a committed offset. "latest" and times stop at an open transaction, so the group gets it and what follows it.
        `validate_only` returns what would happen, and changes nothing. Raises GroupNotEmptyError.
        Raises OutcomeUnknownError if the answer to a Shift was lost: a Shift cannot be repeated without harm.
        """
        return self._run(
            self._inner.reset_offsets(group_id, to, topics=topics, partitions=partitions, validate_only=validate_only)
        )

    def apply_resets(self, group_id: str, resets: Iterable[OffsetReset]) -> list[OffsetReset]:
        """Commit exactly the offsets that `reset_offsets` has returned with `validate_only`. Return results in order.

        Resets with an error are returned as they are. If the group has committed in one of the partitions since then,
        nothing is moved, and the error's reason is STALE_COMMIT. The call can be repeated without harm.
        """
        return self._run(self._inner.apply_resets(group_id, resets))

    def delete_offsets(
        self,
        group_id: str,
        *,
        topics: Iterable[str] | None = None,
        partitions: Iterable[TopicPartition] | None = None,
        validate_only: bool = False,
    ) -> dict[TopicPartition, CommittedOffset]:
        """Delete a group's committed offsets in all partitions of `topics`, and in `partitions`. Return what they were.

        The group may have members that read other topics. If one subscribes to a topic of these, nothing is deleted:
        this raises GroupNotEmptyError. `validate_only` returns what would be deleted. Raises OutcomeUnknownError if the
        answer was lost.
        """
        return self._run(
            self._inner.delete_offsets(group_id, topics=topics, partitions=partitions, validate_only=validate_only)
        )

    def create_queue(  # noqa: PLR0913  the settings of a queue
        self,
        name: str,
        topics: Iterable[str] = (),
        *,
        lease_ms: int | None = None,
        max_deliveries: int | None = None,
        dead_letter_topic: str | None = None,
        ordered: bool = False,
        start: QueueStart | None = None,
        start_duration_ms: int | None = None,
        max_open: int | None = None,
        priorities: Mapping[str, int] | None = None,
        lower_priority_percent: int | None = None,
        include_priority_topics: bool | None = None,
        validate_only: bool = False,
    ) -> QueueSettings:
        """Create a queue, and return all its settings. QueueSettings explains them; None is the default.

        The queue begins in `topics` now, and in others when a worker first names them. A `dead_letter_topic` must
        exist, and dead letters are written with this user's rights. Raises QueueExistsError, UnknownTopicError,
        InvalidRequestError, QueueLimitError, and OutcomeUnknownError if the answer was lost.
        """
        return self._run(
            self._inner.create_queue(
                name,
                topics,
                lease_ms=lease_ms,
                max_deliveries=max_deliveries,
                dead_letter_topic=dead_letter_topic,
                ordered=ordered,
                start=start,
                start_duration_ms=start_duration_ms,
                max_open=max_open,
                priorities=priorities,
                lower_priority_percent=lower_priority_percent,
                include_priority_topics=include_priority_topics,
                validate_only=validate_only,
            )
        )

    def alter_queue(  # noqa: PLR0913  the settings of a queue
        self,
        name: str,
        *,
        lease_ms: int | None = None,
        max_deliveries: int | None = None,
        reset_max_deliveries: bool = False,
        dead_letter_topic: str | None = None,
        ordered: bool | None = None,
        start: QueueStart | None = None,
        start_duration_ms: int | None = None,
        max_open: int | None = None,
        priorities: Mapping[str, int] | None = None,
        lower_priority_percent: int | None = None,
        include_priority_topics: bool | None = None,
        validate_only: bool = False,
    ) -> QueueSettings:
        """Change settings of a queue, and return all of them. An argument that is None leaves its setting unchanged.

        An empty `dead_letter_topic` means the default. Naming one, even the same, has dead letters written with this
        user's rights from now on. `priorities` changes only the topics that it names, and 0 removes one.
        `reset_max_deliveries` gives the queue the default, as if no number had been named.

        Raises QueueInUseError for a change of `ordered` while jobs are open, and for another `dead_letter_topic` while
        dead letters wait.
        """
        return self._run(
            self._inner.alter_queue(
                name,
                lease_ms=lease_ms,
                max_deliveries=max_deliveries,
                reset_max_deliveries=reset_max_deliveries,
                dead_letter_topic=dead_letter_topic,
                ordered=ordered,
                start=start,
                start_duration_ms=start_duration_ms,
                max_open=max_open,
                priorities=priorities,
                lower_priority_percent=lower_priority_percent,
                include_priority_topics=include_priority_topics,
                validate_only=validate_only,
            )
        )

    def pause_queue(self, name: str, *, validate_only: bool = False) -> PausedQueue:
        """Stop a queue from giving out jobs. When this returns, it leases none to any worker until it is resumed.

        Running jobs can be extended and settled. Producers, delays and retention go on. After OutcomeUnknownError,
        call it again.
        """
        return self._run(self._inner.pause_queue(name, validate_only=validate_only))

    def resume_queue(self, name: str, *, validate_only: bool = False) -> bool:
        """Let a queue give out jobs again. Return whether it was paused, which a call that was repeated may miss."""
        return self._run(self._inner.resume_queue(name, validate_only=validate_only))

    def delete_queue(self, name: str, *, force: bool = False, validate_only: bool = False) -> None:
        """Delete a queue and its record of settled jobs. Its topics stay, and a worker's next call recreates it.

        Raises OutcomeUnknownError if the answer was lost. Without `force`, raises QueueInUseError while the queue has
        workers, leases or unwritten dead letters.
        """
        self._run(self._inner.delete_queue(name, force=force, validate_only=validate_only))

    def list_queues(self) -> list[QueueSummary]:
        """Return all queues, sorted by name. One whose coordinator does not answer has an `error`."""
        return self._run(self._inner.list_queues())

    def describe_queue(self, name: str) -> QueueDescription:
        """Return a queue with its partitions and workers."""
        return self._run(self._inner.describe_queue(name))

    def list_leases(
        self, queue: str, *, worker: str | None = None, limit: int | None = None, all_open: bool = False
    ) -> list[JobLease]:
        """Return the leased jobs, or all open ones, sorted by topic, partition and offset, up to `limit`."""
        return self._run(self._inner.list_leases(queue, worker=worker, limit=limit, all_open=all_open))

    def purge_queue(
        self,
        name: str,
        *,
        topics: Iterable[str] | None = None,
        below: Iterable[QueueOffset] | None = None,
        validate_only: bool = False,
    ) -> PurgedJobs:
        """Drop the jobs that wait now, in all topics that the user may describe, or in `topics`.

        The records stay, unless their topic has `finished_retention_ms`: for that, they count as finished.
        Leased jobs may still be settled, but do not come again. Dead letters stay. With `below`, as in the result of a
        call with `validate_only`, only jobs below these offsets go. A lost answer is asked for again with the same
        offsets: newer jobs are spared, but the count may be too low.
        """
        return self._run(self._inner.purge_queue(name, topics=topics, below=below, validate_only=validate_only))

    def reset_queue(
        self,
        name: str,
        to: QueueResetPoint | Mapping[TopicPartition, int],
        *,
        topics: Iterable[str] | None = None,
        partitions: Iterable[TopicPartition] | None = None,
        validate_only: bool = False,
    ) -> list[QueueOffset]:
        """Let a queue start over: all records from `to` on are jobs, and none before. Return the offsets.

        This applies to all partitions of `topics`, and to `partitions`. Without both, it applies to all topics of the
        queue. A mapping has an offset for each partition instead. Raises QueueInUseError while the queue has workers,
        leases or unwritten dead letters. It is never repeated: a lost answer raises OutcomeUnknownError.
        """
        return self._run(
            self._inner.reset_queue(name, to, topics=topics, partitions=partitions, validate_only=validate_only)
        )

    def retry_jobs(self, queue: str, *, max_jobs: int | None = None, validate_only: bool = False) -> RetriedJobs:
        """Put jobs back into the queue whose dead letters were not retried yet: at most `max_jobs`, or a million.

        No record is published, and the dead letters stay in their topic. This makes as many calls as it needs, and
        ends early if the queue is full. No call is retried: a lost answer raises OutcomeUnknownError. After any error,
        some jobs may be back in the queue.
        """
        return self._run(self._inner.retry_jobs(queue, max_jobs=max_jobs, validate_only=validate_only))

    def change_jobs(
        self,
        queue: str,
        action: Literal["drop", "retry", "release"],
        jobs: Iterable[QueueOffset | tuple[str, int, int]] | None = None,
        *,
        worker: str | None = None,
        validate_only: bool = False,
    ) -> list[JobOutcome]:
        """Drop jobs or dead letters, retry delayed jobs or dead letters now, or end leases; at most 10,000.

        A leased job is changed only if `worker` holds it, and without `jobs` all that it holds are meant. If that
        worker is still alive, it may run the job at the same time as the next one: `process` cancels a coroutine when
        it next extends the lease, but no plain function. A lost answer raises OutcomeUnknownError.
        """
        return self._run(self._inner.change_jobs(queue, action, jobs, worker=worker, validate_only=validate_only))

    def list_transactions(
        self, states: Iterable[TransactionState] | None = None, *, min_duration_ms: int | None = None
    ) -> TransactionList:
        """Return all transactional ids, or those in one of the `states`.

        `min_duration_ms` selects the transactions that have been open or ending for at least this long.
        """
        return self._run(self._inner.list_transactions(states, min_duration_ms=min_duration_ms))

    def describe_transaction(self, transactional_id: str) -> TransactionDescription:
        """Return a transactional id with the partitions and groups of its transaction."""
        return self._run(self._inner.describe_transaction(transactional_id))

    def abort_transaction(self, transactional_id: str) -> bool:
        """Abort a producer's open transaction. The producer is told so, and may begin the next one.

        Nothing happens if no transaction is open. Return whether all partitions and groups show the end already.
        Raises OutcomeUnknownError if the answer was lost.
        """
        return self._run(self._inner.abort_transaction(transactional_id))

    def delete_transactional_id(self, transactional_id: str, *, validate_only: bool = False) -> None:
        """Delete a transactional id, so that it does not count for a quota. It must have no open transaction.

        A producer that still uses it is fenced, and one that starts later may use it again. A transaction that began
        less than a second ago may be aborted. Raises OutcomeUnknownError if the answer was lost.
        """
        self._run(self._inner.delete_transactional_id(transactional_id, validate_only=validate_only))

    def register_schema(
        self,
        subject: str,
        schema: Any,
        *,
        format: Format | None = None,  # noqa: A002 - as in Schema
        references: Sequence[SchemaReference] = (),
        normalize: bool = False,
    ) -> SchemaVersion:
        """Add a version to a subject. A schema that the subject already has keeps its version number.

        With `normalize`, schemas that differ only in how they are written count as the same. Raises
        IncompatibleSchemaError and InvalidSchemaError.

        `schema` is the text of a schema, a dictionary, the path of a file (.avsc, .json, .proto), or a class as for
        `Producer(value_schema=...)`. `format` is needed only where it is not clear, as with .proto text. `references`
        are the schemas that a text uses. The same holds for `check_schema`.
        """
        return self._run(
            self._inner.register_schema(subject, schema, format=format, references=references, normalize=normalize)
        )

    def get_schema(
        self, subject: str | int, version: int | None = None, *, include_deleted: bool = False
    ) -> SchemaVersion:
        """Return a version of a subject, or the latest one. `subject` may also be the id of a schema.

        Raises UnknownSchemaError.
        """
        return self._run(self._inner.get_schema(subject, version, include_deleted=include_deleted))

    def list_subjects(self, prefix: str = "", *, include_deleted: bool = False) -> SubjectList:
        """Return the subjects whose names begin with `prefix`, and their versions."""
        return self._run(self._inner.list_subjects(prefix, include_deleted=include_deleted))

    def check_schema(
        self,
        subject: str,
        schema: Any,
        *,
        version: int | None = None,
        format: Format | None = None,  # noqa: A002 - as in Schema
        references: Sequence[SchemaReference] = (),
    ) -> SchemaCheck:
        """Check whether a schema could be registered, without registering it.

        It is compared with `version`, or by default with the versions that the subject's compatibility level names.
        Raises InvalidSchemaError.
        """
        return self._run(
            self._inner.check_schema(subject, schema, version=version, format=format, references=references)
        )

    def set_compatibility(self, subject: str | None, level: Compatibility | None) -> None:
        """Set the compatibility level of a subject. With `level` None, the cluster's level applies.

        With `subject` None this is the level of the cluster, for all subjects that have none of their own.
        """
        self._run(self._inner.set_compatibility(subject, level))

    def delete_schemas(self, subject: str, version: int | None = None, *, permanent: bool = False) -> list[int]:
        """Delete a version of a subject, or all. Return their numbers.

        Records that were written with them can still be read. With `permanent` they are deleted for good, and such
        records cannot be read any more. That is possible only after they were deleted. Raises UnknownSchemaError.
        """
        return self._run(self._inner.delete_schemas(subject, version, permanent=permanent))

    def identity(self) -> Identity:
        """Return the identity under which the cluster knows this client. This needs no permission."""
        return self._run(self._inner.identity())

    def list_users(self, *, with_configured_administrators: bool = False) -> list[UserDescription]:
        """Return all users, sorted by name. Those that have only a certificate need not be among them.

        `with_configured_administrators` adds the names in the node's `security.administrators` that are not users.
        """
        return self._run(self._inner.list_users(with_configured_administrators=with_configured_administrators))

    def alter_user(
        self,
        name: str,
        *,
        password: str | None = None,
        remove_password: bool = False,
        administrator: bool | None = None,
        roles: Iterable[str] | None = None,
    ) -> UserDescription:
        """Change a user, or create it. An argument that is None leaves its field unchanged.

        The password never leaves this process: the cluster gets only what it needs to check it. An administrator may do
        everything. `roles` replaces all roles that the user has. Raises InvalidRequestError and AccessLimitError.
        """
        return self._run(
            self._inner.alter_user(
                name, password=password, remove_password=remove_password, administrator=administrator, roles=roles
            )
        )

    def delete_user(self, name: str) -> None:
        """Delete a user with its password, its tokens, and the ACLs that allow it something. Its denials stay.

        Raises UnknownUserError, and OutcomeUnknownError if the answer was lost.
        """
        self._run(self._inner.delete_user(name))

    def create_token(
        self, user: str | None = None, *, lifetime_ms: int | None = None, description: str = ""
    ) -> CreatedToken:
        """Create a token with which a program authenticates as `user`, by default this client's user.

        The user is created if it does not exist. Without `lifetime_ms`, the token is valid until it is revoked. Raises
        OutcomeUnknownError if the answer was lost: then there may be a token that nobody has.
        """
        return self._run(self._inner.create_token(user, lifetime_ms=lifetime_ms, description=description))

    def revoke_token(self, token_id: str, user: str | None = None) -> None:
        """Revoke a token, also for streams that are open. `user` is as in `create_token`.

        Raises UnknownUserError, and OutcomeUnknownError if the answer was lost.
        """
        self._run(self._inner.revoke_token(token_id, user))

    def list_acls(self, matching: Acl | AclFilter | None = None) -> list[Acl]:
        """Return the ACLs that match the filter, or all, sorted by resource."""
        return self._run(self._inner.list_acls(matching))

    def add_acls(self, acls: Iterable[Acl]) -> None:
        """Add ACLs: all of them, or none. Those that exist already stay. Raises InvalidRequestError."""
        self._run(self._inner.add_acls(acls))

    def remove_acls(self, matching: Iterable[Acl | AclFilter], *, validate_only: bool = False) -> list[Acl]:
        """Remove these ACLs and all that match one of the filters. Return those that existed.

        With `validate_only` they stay. Raises OutcomeUnknownError if the answer was lost.
        """
        return self._run(self._inner.remove_acls(matching, validate_only=validate_only))

    def check_access(
        self,
        operation: Operation,
        resource_type: ResourceType,
        resource_name: str,
        *,
        user: str | None = None,
        host: str | None = None,
    ) -> AccessCheck:
        """Return whether a user, by default this client's, may do an operation, and which ACL decides that.

        `host` is the user's address. Without it, ACLs that apply to a single address are ignored.
        """
        return self._run(self._inner.check_access(operation, resource_type, resource_name, user=user, host=host))

    def list_quotas(self) -> list[Quota]:
        """Return all quotas, sorted by the user, client or address that they apply to."""
        return self._run(self._inner.list_quotas())

    def set_quota(
        self,
        limits: Mapping[str, float],
        *,
        user: str | None = None,
        client_id: str | None = None,
        ip: str | None = None,
        validate_only: bool = False,
    ) -> None:
        """Set limits, such as {"producer_byte_rate": 1_000_000}. Other limits of the same user or client stay.

        An empty name stands for everybody who has no limits of their own. Raises InvalidRequestError.
        """
        self._run(self._inner.set_quota(limits, user=user, client_id=client_id, ip=ip, validate_only=validate_only))

    def remove_quota(
        self,
        names: Iterable[str] | None = None,
        *,
        user: str | None = None,
        client_id: str | None = None,
        ip: str | None = None,
        validate_only: bool = False,
    ) -> list[str]:
        """Remove the limits with these names, or all if `names` is None. Return the names of those that existed."""
        return self._run(
            self._inner.remove_quota(names, user=user, client_id=client_id, ip=ip, validate_only=validate_only)
        )

    def list_prefix_quotas(self) -> list[QuotaUsage]:
        """Return each limit of each prefix, with its usage. A team sees those of the prefixes of its topics."""
        return self._run(self._inner.list_prefix_quotas())

    def set_prefix_quota(self, prefix: str, limits: Mapping[str, int], *, validate_only: bool = False) -> None:
        """Limit what is kept under a prefix of names, as by {"stored_bytes": 200 * 2**30}. Its other limits stay.

        Raises InvalidRequestError, also if the prefix overlaps another one that has a quota.
        """
        self._run(self._inner.set_prefix_quota(prefix, limits, validate_only=validate_only))

    def remove_prefix_quota(
        self, prefix: str, keys: Iterable[str] | None = None, *, validate_only: bool = False
    ) -> list[str]:
        """Remove these limits of a prefix, or all if `keys` is None. Return the keys of those that existed."""
        return self._run(self._inner.remove_prefix_quota(prefix, keys, validate_only=validate_only))
