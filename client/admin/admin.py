"""The asyncio admin client: all its methods with their contracts.

A call goes to any broker that answers, and has a timeout. It is retried when that is harmless: reads, calls with a
request id, and changes to absolute values. Later reads of the same Admin see the changes that it made.

Short methods are implemented here. Longer ones call a function in a sibling module (`groups`, `queues` and so on),
which also defines their result types. `make blocking` generates the blocking Admin from this class.

Terms: a node is a broker, and its store is its partition data on disk. Voters are the nodes of the controller quorum. A
queue leases single records, its jobs, to workers, much like a Kafka share group. A job is settled when it is done or
given up; one that is given up is written to a dead-letter topic as a "dead letter". An "open" job is leased, put
back, delayed or waiting for its key. The feature level is the cluster's version of the metadata, like Kafka's
metadata.version. In `lambda c: c.topics.DeleteTopic`, `c` is a broker's connection, and the lambda picks the RPC.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Literal, Self

import grpc

from penstock.client.admin import (
    access,
    cluster,
    groups,
    queues,
    quotas,
    reassignments,
    schemas,
    topic_requests,
    transactions,
)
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
from penstock.client.admin.calls import TIMEOUT_MS, AdminCaller
from penstock.client.admin.clients import BrokerClients, list_clients
from penstock.client.admin.cluster import USAGE_TIMEOUT_MS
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
from penstock.client.admin.move_plans import (
    BrokerLoads,
    MovePlan,
    PartitionPlacement,
    balanced,
    full_racks_of,
    hindrances,
    placed_partitions,
    racks_of,
    with_replication_factor,
    without_node,
    without_nodes,
)
from penstock.client.admin.partition_logs import ListLogsFilter, list_logs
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
from penstock.client.admin.topic_sizes import stored_bytes
from penstock.client.admin.transactions import TransactionDescription, TransactionList, TransactionState
from penstock.client.admin.trimming import TrimPoint, points_of, trim
from penstock.client.consumer import seen_notes
from penstock.client.errors import InvalidRequestError, UnknownPartitionError, UnknownTopicError
from penstock.client.network.connection import parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.list_offsets import find_ends, find_places, readable_end
from penstock.client.network.session import ClientSession
from penstock.client.places import FoundPlace, named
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
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.topology import ClusterTopology
from penstock.v1 import access_service_pb2 as access_pb
from penstock.v1 import cluster_service_pb2 as cluster_pb
from penstock.v1 import group_service_pb2 as group_pb
from penstock.v1 import queue_service_pb2 as queue_pb
from penstock.v1 import quota_service_pb2 as quota_pb
from penstock.v1 import schema_service_pb2 as schema_pb
from penstock.v1 import topic_service_pb2 as topic_pb
from penstock.v1 import transaction_service_pb2 as transaction_pb


class Admin:
    """The client that manages topics, groups, queues, transactions, schemas, users, quotas, brokers and the cluster.

    Use it as an async context manager.

    The settings of topics have the names of TopicConfig's fields; Kafka's names work too. `timeout_ms` is for each
    call, retries included. The default is 30,000, but only about 1,000 while the cluster refuses connections and was
    never reached.

    Methods that need a group or a queue raise UnknownGroupError or UnknownQueueError if it does not exist. Voters
    change one node at a time: `describe_cluster` shows the change until it is complete.
    """

    def __init__(
        self,
        bootstrap: str | Sequence[str],
        *,
        timeout_ms: int | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        address_map: Mapping[str, str] | None = None,
    ) -> None:
        self._bootstrap = parse_bootstrap(bootstrap)
        self._caller = AdminCaller(TIMEOUT_MS if timeout_ms is None else timeout_ms)
        self.waits_for_start = timeout_ms is not None
        """Whether calls wait for a cluster that refuses connections, even if it was never reached."""
        self._credentials = credentials
        self._address_map = address_map
        self._dependencies = ClientDependencies()

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def open(self) -> None:
        """Start the client. This needs no broker."""
        session = ClientSession(
            self._bootstrap,
            self._credentials,
            self._dependencies,
            self._address_map,
            waits_for_start=self.waits_for_start,
        )
        self._caller.open(session)

    async def close(self) -> None:
        """Close the connections."""
        await self._caller.close()

    # -- topics

    async def create_topic(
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
        return await topic_requests.create_topic(
            self._caller, name, partitions, replication_factor, config, assignments, validate_only=validate_only
        )

    async def delete_topic(self, name: str, *, validate_only: bool = False) -> None:
        """Delete a topic and its records. Raises UnknownTopicError, and OutcomeUnknownError if the answer was lost."""
        await self._caller.change(
            lambda c: c.topics.DeleteTopic,
            topic_pb.DeleteTopicRequest(name=name, validate_only=validate_only),
            topic_pb.DeleteTopicResponse,
            repeatable=False,
        )

    async def list_topics(self, *, include_internal: bool = False) -> list[TopicDescription]:
        """Return all topics, sorted by name."""
        return await topic_requests.list_topics(self._caller, include_internal=include_internal)

    async def stored_bytes(self, topics: Iterable[TopicDescription]) -> dict[str, int]:
        """Return the bytes of all replicas of these topics by name, as they count for the quota `stored_bytes`.

        It waits at most 2 s for the nodes. A topic is missing if no replica of one of its partitions has answered.
        """
        return await stored_bytes(self._caller, list(topics))

    async def describe_topic(self, name: str) -> TopicDescription:
        """Return one topic. Raises UnknownTopicError."""
        answer = await self._caller.read(
            lambda c: c.topics.DescribeTopic,
            topic_pb.DescribeTopicRequest(name=name, min_metadata_version=self._caller.version),
            topic_pb.DescribeTopicResponse,
        )
        return topic_requests.topic_of(answer.topic)

    async def alter_topic(
        self,
        name: str,
        config: Mapping[str, ConfigValue] | None = None,
        *,
        reset: Iterable[str] = (),
        validate_only: bool = False,
    ) -> TopicDescription:
        """Change the settings in `config`, and set those named in `reset` to their defaults. Keep the others."""
        return await topic_requests.alter_topic(self._caller, name, config, reset=reset, validate_only=validate_only)

    async def add_partitions(self, name: str, partitions: int, *, validate_only: bool = False) -> TopicDescription:
        """Increase the number of partitions to `partitions`. This changes the partitions of keys."""
        answer = await self._caller.change(
            lambda c: c.topics.AddPartitions,
            topic_pb.AddPartitionsRequest(name=name, partitions=partitions, validate_only=validate_only),
            topic_pb.AddPartitionsResponse,
            repeatable=False,
        )
        return topic_requests.topic_of(answer.topic)

    async def list_offsets(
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
        session = self._caller.open_session()
        parsed = named(position, session.clock.wall_ms()) if isinstance(position, str) else position
        if isinstance(parsed, int):
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"{position!r} is an offset already")
        await self._caller.refresh_topics([topic])
        topic_metadata = await session.metadata.topic(topic, self._caller.timeout_ms)
        chosen = range(len(topic_metadata.partitions)) if partitions is None else sorted(set(partitions))
        wanted: dict[TopicPartition, FoundPlace] = {TopicPartition(topic, index): parsed for index in chosen}
        if parsed == "latest":
            seen_notes.see_ends(wanted)
            if isolation is None:
                ends = await find_ends(session, dict.fromkeys(wanted), self._caller.timeout_ms)
                return [PartitionOffset(*one, readable_end(end), None, end.leader_epoch) for one, end in ends.items()]
        offsets = await find_places(session, wanted, isolation or "read_committed", self._caller.timeout_ms)
        return [offsets[partition] for partition in wanted]

    async def trim_topic(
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
        session = self._caller.open_session()
        with session.connections.cluster.unchanged():  # raises if the cluster was replaced during this read
            await self._caller.refresh_topics([topic])
            topic_metadata = await session.metadata.topic(topic, self._caller.timeout_ms)
        if topic_id not in {None, topic_metadata.topic_id}:
            raise session.metadata.missing(topic, "was deleted meanwhile")
        wanted = points_of(topic, len(topic_metadata.partitions), before, partitions)
        return list((await trim(session, wanted, self._caller.timeout_ms)).values())

    # -- the cluster and its brokers

    async def describe_cluster(self) -> ClusterDescription:
        """Return the brokers and topics at one metadata version."""
        return await cluster.describe_cluster(self._caller)

    async def cluster_id(self) -> str:
        """Return the id of the cluster that answers."""
        request = cluster_pb.GetMetadataRequest(topics=cluster_pb.TopicSelection())
        answer = await self._caller.read(lambda c: c.cluster.GetMetadata, request, cluster_pb.GetMetadataResponse)
        return answer.metadata.cluster_id

    async def list_brokers(self) -> list[BrokerDescription]:
        """Return all registered nodes, sorted by id."""
        return await cluster.list_brokers(self._caller)

    async def health(self) -> HealthReport:
        """Return whether all partitions are served and fully replicated, and the problems if not."""
        return await cluster.health(self._caller)

    async def broker_usage(self) -> list[BrokerUsage]:
        """Return what each registered node's process uses, sorted by id. A node that does not answer has an `error`."""
        return list(await asyncio.gather(*(cluster.usage_of(self._caller, one) for one in await self.list_brokers())))

    async def list_clients(self, *, measure_ms: int = 1_000) -> list[BrokerClients]:
        """Measure each node's usage by clients for `measure_ms`. A node that does not answer has an `error`."""
        timeout_ms = min(self._caller.timeout_ms, USAGE_TIMEOUT_MS)
        return await list_clients(self._caller.open_session(), await self.list_brokers(), measure_ms, timeout_ms)

    async def list_logs(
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
        described = await self.describe_cluster()
        selection = ListLogsFilter.of(described, node_ids, topics, strays_only=strays_only)
        return await list_logs(self._caller.open_session(), selection, self._caller.timeout_ms)

    async def check_downtime(
        self, node_id: int, *, reserve: bool = False, renew: bool = False, allow_under_min_isr: bool = False
    ) -> DowntimeCheck:
        """Return whether a node may go offline for a while, as for a restart. Raises InvalidRequestError.

        Pass `reserve` if you will stop the node: after a yes, no other node may go offline until this one has restarted
        and is in sync, or `reserved_ms` are over. Nor does a second call for this node get a yes, unless it passes
        `renew` to say that the reservation is its own. The time then starts again. With `allow_under_min_isr`, topics
        that need all their replicas are no objection: they refuse writes meanwhile.
        """
        request = cluster_pb.CheckDowntimeRequest(
            node_id=node_id, reserve=reserve, renew=renew, allow_under_min_isr=allow_under_min_isr
        )
        return cluster.downtime_of(request, await cluster.check_downtime(self._caller, request))

    async def check_machine_downtime(
        self, machine: str, *, reserve: bool = False, renew: bool = False, allow_under_min_isr: bool = False
    ) -> DowntimeCheck:
        """Like `check_downtime`, for all nodes of a machine at once. Raises InvalidRequestError if it has none."""
        node_ids = cluster.nodes_on_machine(await self.describe_cluster(), machine)
        request = cluster_pb.CheckDowntimeRequest(
            machine=machine, reserve=reserve, renew=renew, allow_under_min_isr=allow_under_min_isr
        )
        check = cluster.downtime_of(request, await cluster.check_downtime(self._caller, request))
        return replace(check, machine_nodes=tuple(node_ids))

    async def release_downtime(self, node_id: int = 0, *, machine: str = "") -> bool:
        """End the reservation of a node, or of a machine, that will not stop after all. Return whether it held one."""
        return await cluster.release_downtime(self._caller, node_id, machine)

    async def retire_broker(self, node_id: int, *, unregister: bool = False, validate_only: bool = False) -> None:
        """Move all leaderships off a node, and give it no new partition until `undrain_broker` or its next start.

        With `unregister`, the cluster forgets the node: it must have stopped, have no partitions, and be no voter.
        Raises InvalidRequestError.
        """
        await self._caller.change(
            lambda c: c.cluster.RetireBroker,
            cluster_pb.RetireBrokerRequest(node_id=node_id, unregister=unregister, validate_only=validate_only),
            cluster_pb.RetireBrokerResponse,
            repeatable=not unregister,
        )

    async def undrain_broker(self, node_id: int, *, validate_only: bool = False) -> bool:
        """Undo `retire_broker` for a running node. Return whether it was draining. Moves of partitions go on.

        Raises InvalidRequestError if there is no such node, UnavailableError if it is down or stopping, and
        OutcomeUnknownError: then repeat the call.
        """
        address = await self._address_of(node_id)
        return await cluster.undrain_broker(self._caller, node_id, address, validate_only=validate_only)

    async def compact_store(self, node_id: int, *, validate_only: bool = False) -> StoreRoom:
        """Start to compact a node's store, so that it returns unused space to the disk. Return the sizes from before.

        The node leaves the cluster, copies its store, comes back with a higher node_epoch and catches up. Raises
        InvalidRequestError if there is no such node. Raises UnavailableError if the cluster needs the node now, if the
        disk has no space for the copy, or if the node does not serve. Raises OutcomeUnknownError if the answer was
        lost.
        """
        address = await self._address_of(node_id)
        return await cluster.compact_store(self._caller, node_id, address, validate_only=validate_only)

    async def check_store(
        self, node_id: int, topic: str | None = None, *, on_progress: Callable[[StoreCheck], object] | None = None
    ) -> StoreCheck:
        """Have a node check its store, or its logs of a topic, and wait for the repairs. The timeout is per step."""
        topic_id = b"" if topic is None else (await self._caller.topic_ids([topic]))[topic]
        request, read_bytes, first_step = cluster_pb.CheckStoreRequest(topic_id=topic_id), 0, None
        node = (node_id, await self._address_of(node_id))
        while True:
            step = await cluster.ask_node(self._caller, node, "CheckStore", request, write=False)
            request.page_token, read_bytes, first_step = (
                step.next_page_token,
                read_bytes + step.read_bytes,
                first_step or step,
            )
            # Both counters count from the node's start. `repaired` is 0 until the last step, hence the `max`.
            repaired = max(0, step.repaired - first_step.repaired_before)
            check = StoreCheck(node_id, read_bytes, step.size_bytes, repaired, cluster.ranges_of(step.damaged))
            if not request.page_token:
                return check
            if on_progress is not None:
                on_progress(check)

    async def give_up_records(
        self, topic: str, partition: int, *, force: bool = False, validate_only: bool = False
    ) -> tuple[DamagedRange, ...]:
        """Give up and return the damaged records that no replica has. `validate_only` returns all damaged ones.

        May be repeated. Raises UnavailableError if there is no leader, or without `force` if a replica may have them.
        """
        described = await self.describe_topic(topic)
        request = cluster_pb.GiveUpRecordsRequest(topic_id=described.topic_id, force=force, validate_only=validate_only)
        leader = next((one.leader for one in described.partitions if one.partition == partition), None)
        # If the partition has no leader or does not exist, any node can answer with the right error.
        node_id, request.partition = leader or described.partitions[0].replicas[0], partition
        node = (node_id, await self._address_of(node_id))
        answer = await cluster.ask_node(self._caller, node, "GiveUpRecords", request, write=not validate_only)
        return cluster.ranges_of(answer.ranges)

    async def _address_of(self, node_id: int) -> str:
        with self._caller.open_session().connections.cluster.unchanged():
            return cluster.address_of(await self.list_brokers(), node_id)

    async def store_room(self, node_id: int) -> StoreRoom:
        """Return the size of a node's store, also if it cannot be compacted now. Raises as `compact_store` does."""
        try:
            return await self.compact_store(node_id, validate_only=True)
        except PenstockError as error:  # a node that refuses to compact still puts its sizes into the error
            try:
                return StoreRoom(node_id, int(error.metadata["used_bytes"]), int(error.metadata["disk_bytes"]))
            except KeyError:
                raise error from None

    async def add_voter(self, node_id: int, *, validate_only: bool = False) -> None:
        """Begin to make a running node a voter. A node that is one already stays one.

        Raises InvalidRequestError: the node is unknown or down, its machine has a voter, there are 5 voters, or another
        one is being changed.
        """
        await cluster.change_voters(self._caller, node_id, voter=True, validate_only=validate_only)

    async def remove_voter(self, node_id: int, *, validate_only: bool = False) -> None:
        """Begin to remove a node from the voters. The node may be down. It keeps its partitions.

        Raises InvalidRequestError: the node is unknown, the other voters would have no majority, or another one is
        being changed.
        """
        await cluster.change_voters(self._caller, node_id, voter=False, validate_only=validate_only)

    # -- reassignments

    async def reassign_partitions(
        self, replicas: Mapping[TopicPartition, Sequence[int] | None], *, validate_only: bool = False
    ) -> list[ChangedPartition]:
        """Give partitions to other nodes while they are used. Return a result for each when the moves have begun.

        The first node is the preferred leader. The number of nodes becomes the replication factor. None cancels a
        reassignment in progress. A partition always has at least as many copies as before, or as it will have. The
        moves go on without this client; `list_reassignments` shows them. Raises UnknownTopicError, and
        OutcomeUnknownError if the answer was lost; reading the partitions again shows what was done.
        """
        return await reassignments.reassign_partitions(self._caller, replicas, validate_only=validate_only)

    async def apply_plan(self, plan: MovePlan, *, validate_only: bool = False) -> list[ChangedPartition]:
        """Begin the moves of a plan, like `reassign_partitions`, but only of partitions that are as it found them.

        One that has got other replicas since has the error PARTITION_CHANGED, and one whose topic was deleted has
        UNKNOWN_TOPIC, also if it was created again. The others move: plan again for the rest.
        """
        return await reassignments.apply_plan(self._caller, plan, validate_only=validate_only)

    async def list_reassignments(self) -> list[Reassignment]:
        """Return the reassignments in progress with what is copied so far, by topic and partition."""
        described = await self.describe_cluster()
        moving = {topic.name: topic for topic in described.topics if any(one.target for one in topic.partitions)}
        if not moving:
            return []
        nodes = {node for topic in moving.values() for one in topic.partitions if one.target for node in one.replicas}
        # The names are looked up in the same description, because a topic may be deleted at any time.
        selection = ListLogsFilter.of(described, nodes, moving, strays_only=False)
        logs = await list_logs(self._caller.open_session(), selection, self._caller.timeout_ms)
        return reassignments.reassignments_of(described, logs)

    async def elect_preferred_leaders(
        self, partitions: Iterable[TopicPartition] | None = None
    ) -> list[ChangedPartition]:
        """Make the first replica of each partition its leader, if it is in sync. Return a result for each.

        None means all partitions, and returns those that had another leader. The controller does the same by itself
        some time after a node has returned. Raises UnknownTopicError.
        """
        return await reassignments.elect_preferred_leaders(self._caller, partitions)

    async def plan_replication_factor(self, topic: str, replication_factor: int) -> MovePlan:
        """Plan another number of replicas for a topic. Raises UnknownTopicError, and InvalidRequestError if impossible.

        Racks are used evenly, then the nodes with the fewest bytes. The preferred leaders stay.
        """
        partitions, load = await self._placed()
        topic_partitions = [one for one in partitions if one.name.topic == topic]
        if not topic_partitions:
            raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {topic!r} does not exist", {"topic": topic})
        return MovePlan.of(topic_partitions, with_replication_factor(topic_partitions, replication_factor, load))

    async def set_copy_throttle(self, bytes_per_second: int | None) -> None:
        """Set how fast each node copies moving partitions. 0 means no limit, and None the node's own setting.

        `describe_cluster` shows it.
        """
        await cluster.set_copy_throttle(self._caller, bytes_per_second)

    async def plan_balance(self, *, mend_spread: bool = False, swap: bool = False) -> MovePlan:
        """Plan an even spread of bytes and preferred leaders over the nodes, in all and of each topic.

        No partition gets fewer copies. With `mend_spread`, or if nodes name machines, each first gets as many machines
        and racks as it can; otherwise none gets fewer racks. With `swap`, nodes that are even exchange replicas to
        spread large topics. Reassignments in progress count as complete.
        """
        partitions, load = await self._placed()
        return MovePlan.of(partitions, balanced(partitions, load, mend_spread=mend_spread, swap=swap))

    async def plan_without_node(self, node_id: int, successor: int | None = None) -> MovePlan:
        """Plan to move every replica of a node to other nodes, the successor first. The node may be down.

        Raises InvalidRequestError if a partition needs more nodes than are left, or a node is unknown or down.
        """
        described = await self.describe_cluster()
        partitions, racks = placed_partitions(described, await self.list_logs()), racks_of(described, [node_id])
        if successor is not None and successor not in racks:
            text = f"node {successor} cannot take partitions, only {sorted(racks)} can{hindrances(described, node_id)}"
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
        load = BrokerLoads.of(racks, partitions, ClusterTopology.of(described.brokers))
        load.voters = frozenset(broker.node_id for broker in described.brokers if broker.voter)
        try:
            return MovePlan.of(partitions, without_node(partitions, node_id, load, successor))
        except InvalidRequestError as error:
            raise InvalidRequestError(error.reason, error.message + hindrances(described, node_id)) from None

    async def plan_without_machine(self, machine: str) -> MovePlan:
        """Plan to move every replica of a machine's nodes to other machines. The nodes may be down.

        Raises InvalidRequestError if a partition needs more machines than are left, or the machine has no nodes.
        """
        described = await self.describe_cluster()
        node_ids = cluster.nodes_on_machine(described, machine)
        partitions = placed_partitions(described, await self.list_logs())
        load = BrokerLoads.of(racks_of(described, node_ids), partitions, ClusterTopology.of(described.brokers))
        load.voters = frozenset(broker.node_id for broker in described.brokers if broker.voter)
        try:
            return MovePlan.of(partitions, without_nodes(partitions, node_ids, load))
        except InvalidRequestError as error:
            raise InvalidRequestError(error.reason, error.message + hindrances(described, *node_ids)) from None

    async def plan_replicas(self, replicas: Mapping[TopicPartition, Sequence[int]]) -> MovePlan:
        """Return the plan for moving partitions to these nodes. Partitions that are there already are left out.

        Raises UnknownTopicError and UnknownPartitionError.
        """
        placed = {one.name: one for one in (await self._placed())[0]}
        for name in replicas:
            if name not in placed:
                text = f"there is no partition {name.partition} of a topic {name.topic!r}"
                raise UnknownPartitionError(Reason.UNKNOWN_PARTITION, text)
        changed = {name: tuple(wanted) for name, wanted in replicas.items() if placed[name].replicas != tuple(wanted)}
        return MovePlan.of(placed.values(), changed)

    async def _placed(self) -> tuple[list[PartitionPlacement], BrokerLoads]:
        """Return all partitions with their sizes, and the nodes that can take replicas."""
        described = await self.describe_cluster()
        partitions = placed_partitions(described, await self.list_logs())
        topology = ClusterTopology.of(described.brokers)
        return partitions, BrokerLoads.of(racks_of(described), partitions, topology, full_racks_of(described))

    # -- consumer groups

    async def list_groups(self, states: Iterable[GroupState] | None = None) -> list[GroupSummary]:
        """Return all groups, or those in one of the `states`, sorted by id."""
        return await groups.list_groups(self._caller, states)

    async def describe_group(self, group_id: str, *, lag: bool = True) -> GroupDescription:
        """Return a group's members and partitions. With `lag`, the leaders of the partitions are asked for their ends.

        A partition whose leader does not answer has an `error` and no lag.
        """
        answer = await self._caller.read(
            lambda c: c.groups.DescribeGroup,
            group_pb.DescribeGroupRequest(group_id=group_id, include_lag=lag),
            group_pb.DescribeGroupResponse,
        )
        return groups.description_of(answer)

    async def group_lag(self, group_id: str) -> GroupLag:
        """Return how far a group is behind, in offsets and in time. The group may have no members."""
        return (await self.describe_group(group_id)).lag

    async def group_history(self, group_id: str, limit: int = 100) -> list[GroupEvent]:
        """Return the latest `limit` commits and rebalances that __offsets still has, the oldest first."""
        return await groups.group_history(self._caller, group_id, limit)

    async def delete_group(self, group_id: str, *, validate_only: bool = False) -> None:
        """Delete a group without members, and its offsets.

        Raises GroupNotEmptyError, and OutcomeUnknownError if the answer was lost.
        """
        await self._caller.change(
            lambda c: c.groups.DeleteGroup,
            group_pb.DeleteGroupRequest(group_id=group_id, validate_only=validate_only),
            group_pb.DeleteGroupResponse,
            repeatable=validate_only,
        )

    async def group_offsets(
        self, group_id: str, partitions: Iterable[TopicPartition] | None = None
    ) -> dict[TopicPartition, CommittedOffset]:
        """Return the committed offsets of a group, for all partitions or for `partitions`, as far as there are any."""
        return await groups.group_offsets(self._caller, group_id, partitions)

    async def alter_offsets(
        self, group_id: str, offsets: Mapping[TopicPartition, int | CommitPoint]
    ) -> list[AlteredOffset]:
        """Commit offsets for a group without members. Create the group if needed. Return the results in order.

        While the group has members, each result has a GroupNotEmptyError. The call can be repeated without harm.
        """
        return await groups.alter_offsets(self._caller, group_id, offsets)

    async def reset_offsets(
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
        point = groups.reset_point(to, self._caller.open_session().clock.wall_ms())
        names = None if topics is None else list(topics)
        if not isinstance(point, BeforeEnd):
            return await groups.reset_offsets(
                self._caller, group_id, point, names, partitions, validate_only=validate_only
            )
        # The coordinator cannot count back from the end. So two dry runs find the logs' starts and ends.
        wanted = None if partitions is None else list(partitions)
        dry_run = partial(self.reset_offsets, group_id, topics=names, partitions=wanted, validate_only=True)
        resets = groups.before_end(await dry_run("earliest"), await dry_run("latest"), point.offsets)
        return resets if validate_only else await groups.commit_resets(resets, partial(self.alter_offsets, group_id))

    async def apply_resets(self, group_id: str, resets: Iterable[OffsetReset]) -> list[OffsetReset]:
        """Commit exactly the offsets that `reset_offsets` has returned with `validate_only`. Return results in order.

        Resets with an error are returned as they are. If the group has committed in one of the partitions since then,
        nothing is moved, and the error's reason is STALE_COMMIT. The call can be repeated without harm.
        """
        return await groups.apply_resets(self._caller, group_id, list(resets))

    async def delete_offsets(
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
        return await groups.delete_offsets(self._caller, group_id, topics, partitions, validate_only=validate_only)

    # -- queues

    async def create_queue(  # noqa: PLR0913  the settings of a queue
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
        settings = queues.settings_message(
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
        )
        return await queues.create_queue(self._caller, name, topics, settings, validate_only=validate_only)

    async def alter_queue(  # noqa: PLR0913  the settings of a queue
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
        settings = queues.settings_message(
            lease_ms=lease_ms,
            **queues.deliveries_fields(max_deliveries, is_reset=reset_max_deliveries),
            dead_letter_topic=dead_letter_topic,
            ordered=ordered,
            start=start,
            start_duration_ms=start_duration_ms,
            max_open=max_open,
            priorities=priorities,
            lower_priority_percent=lower_priority_percent,
            include_priority_topics=include_priority_topics,
        )
        return await queues.alter_queue(self._caller, name, settings, validate_only=validate_only)

    async def pause_queue(self, name: str, *, validate_only: bool = False) -> PausedQueue:
        """Stop a queue from giving out jobs. When this returns, it leases none to any worker until it is resumed.

        Running jobs can be extended and settled. Producers, delays and retention go on. After OutcomeUnknownError,
        call it again.
        """
        request = queue_pb.PauseQueueRequest(queue=name, validate_only=validate_only)
        return await queues.pause_queue(self._caller, request)

    async def resume_queue(self, name: str, *, validate_only: bool = False) -> bool:
        """Let a queue give out jobs again. Return whether it was paused, which a call that was repeated may miss."""
        request = queue_pb.ResumeQueueRequest(queue=name, validate_only=validate_only)
        return await queues.resume_queue(self._caller, request)

    async def delete_queue(self, name: str, *, force: bool = False, validate_only: bool = False) -> None:
        """Delete a queue and its record of settled jobs. Its topics stay, and a worker's next call recreates it.

        Raises OutcomeUnknownError if the answer was lost. Without `force`, raises QueueInUseError while the queue has
        workers, leases or unwritten dead letters.
        """
        await queues.delete_queue(self._caller, name, force=force, validate_only=validate_only)

    async def list_queues(self) -> list[QueueSummary]:
        """Return all queues, sorted by name. One whose coordinator does not answer has an `error`."""
        return await queues.list_queues(self._caller)

    async def describe_queue(self, name: str) -> QueueDescription:
        """Return a queue with its partitions and workers."""
        return await queues.describe_queue(self._caller, name)

    async def list_leases(
        self, queue: str, *, worker: str | None = None, limit: int | None = None, all_open: bool = False
    ) -> list[JobLease]:
        """Return the leased jobs, or all open ones, sorted by topic, partition and offset, up to `limit`."""
        request = queue_pb.ListLeasesRequest(queue=queue, worker=worker or "", all_open=all_open)
        return await queues.list_leases(self._caller, request, limit)

    async def purge_queue(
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
        return await queues.purge_queue(self._caller, name, topics, below, validate_only=validate_only)

    async def reset_queue(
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
        scope = queues.ResetScope(topics, partitions)
        return await queues.reset_queue(self._caller, name, to, scope, validate_only=validate_only)

    async def retry_jobs(self, queue: str, *, max_jobs: int | None = None, validate_only: bool = False) -> RetriedJobs:
        """Put jobs back into the queue whose dead letters were not retried yet: at most `max_jobs`, or a million.

        No record is published, and the dead letters stay in their topic. This makes as many calls as it needs, and
        ends early if the queue is full. No call is retried: a lost answer raises OutcomeUnknownError. After any error,
        some jobs may be back in the queue.
        """
        return await queues.retry_jobs(self._caller, queue, max_jobs, validate_only=validate_only)

    async def change_jobs(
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
        request = queue_pb.ChangeJobsRequest(
            queue=queue, action=action, worker=worker or "", validate_only=validate_only
        )
        return await queues.change_jobs(self._caller, request, jobs)

    # -- transactions

    async def list_transactions(
        self, states: Iterable[TransactionState] | None = None, *, min_duration_ms: int | None = None
    ) -> TransactionList:
        """Return all transactional ids, or those in one of the `states`.

        `min_duration_ms` selects the transactions that have been open or ending for at least this long.
        """
        return await transactions.list_transactions(self._caller, states, min_duration_ms=min_duration_ms)

    async def describe_transaction(self, transactional_id: str) -> TransactionDescription:
        """Return a transactional id with the partitions and groups of its transaction."""
        return await transactions.describe_transaction(self._caller, transactional_id)

    async def abort_transaction(self, transactional_id: str) -> bool:
        """Abort a producer's open transaction. The producer is told so, and may begin the next one.

        Nothing happens if no transaction is open. Return whether all partitions and groups show the end already.
        Raises OutcomeUnknownError if the answer was lost.
        """
        answer = await self._caller.change(
            lambda c: c.transactions.AbortTransaction,
            transaction_pb.AbortTransactionRequest(transactional_id=transactional_id),
            transaction_pb.AbortTransactionResponse,
            repeatable=False,
        )
        return answer.visible

    async def delete_transactional_id(self, transactional_id: str, *, validate_only: bool = False) -> None:
        """Delete a transactional id, so that it does not count for a quota. It must have no open transaction.

        A producer that still uses it is fenced, and one that starts later may use it again. A transaction that began
        less than a second ago may be aborted. Raises OutcomeUnknownError if the answer was lost.
        """
        await self._caller.change(
            lambda c: c.transactions.DeleteTransactionalId,
            transaction_pb.DeleteTransactionalIdRequest(transactional_id=transactional_id, validate_only=validate_only),
            transaction_pb.DeleteTransactionalIdResponse,
            repeatable=validate_only,
        )

    # -- schemas

    async def register_schema(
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
        return await schemas.register_schema(
            self._caller, subject, schema, format_=format, references=references, normalize=normalize
        )

    async def get_schema(
        self, subject: str | int, version: int | None = None, *, include_deleted: bool = False
    ) -> SchemaVersion:
        """Return a version of a subject, or the latest one. `subject` may also be the id of a schema.

        Raises UnknownSchemaError.
        """
        return await schemas.get_schema(self._caller, subject, version, include_deleted=include_deleted)

    async def list_subjects(self, prefix: str = "", *, include_deleted: bool = False) -> SubjectList:
        """Return the subjects whose names begin with `prefix`, and their versions."""
        return await schemas.list_subjects(self._caller, prefix, include_deleted=include_deleted)

    async def check_schema(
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
        return await schemas.check_schema(
            self._caller, subject, schema, version=version, format_=format, references=references
        )

    async def set_compatibility(self, subject: str | None, level: Compatibility | None) -> None:
        """Set the compatibility level of a subject. With `level` None, the cluster's level applies.

        With `subject` None this is the level of the cluster, for all subjects that have none of their own.
        """
        await schemas.set_compatibility(self._caller, subject, level)

    async def delete_schemas(self, subject: str, version: int | None = None, *, permanent: bool = False) -> list[int]:
        """Delete a version of a subject, or all. Return their numbers.

        Records that were written with them can still be read. With `permanent` they are deleted for good, and such
        records cannot be read any more. That is possible only after they were deleted. Raises UnknownSchemaError.
        """
        answer = await self._caller.change(
            lambda c: c.schemas.DeleteSchemas,
            schema_pb.DeleteSchemasRequest(subject=subject, version=version or 0, permanent=permanent),
            schema_pb.DeleteSchemasResponse,
            repeatable=False,
        )
        return list(answer.versions)

    # -- users, tokens and ACLs

    async def identity(self) -> Identity:
        """Return the identity under which the cluster knows this client. This needs no permission."""
        request = access_pb.GetIdentityRequest()
        return access.identity_of(
            await self._caller.read(lambda c: c.access.GetIdentity, request, access_pb.GetIdentityResponse)
        )

    async def list_users(self, *, with_configured_administrators: bool = False) -> list[UserDescription]:
        """Return all users, sorted by name. Those that have only a certificate need not be among them.

        `with_configured_administrators` adds the names in the node's `security.administrators` that are not users.
        """
        return await access.list_users(self._caller, with_configured_administrators=with_configured_administrators)

    async def alter_user(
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
        return await access.alter_user(
            self._caller,
            name,
            password=password,
            remove_password=remove_password,
            administrator=administrator,
            roles=roles,
        )

    async def delete_user(self, name: str) -> None:
        """Delete a user with its password, its tokens, and the ACLs that allow it something. Its denials stay.

        Raises UnknownUserError, and OutcomeUnknownError if the answer was lost.
        """
        request = access_pb.DeleteUserRequest(name=name)
        await self._caller.change(
            lambda c: c.access.DeleteUser, request, access_pb.DeleteUserResponse, repeatable=False
        )

    async def create_token(
        self, user: str | None = None, *, lifetime_ms: int | None = None, description: str = ""
    ) -> CreatedToken:
        """Create a token with which a program authenticates as `user`, by default this client's user.

        The user is created if it does not exist. Without `lifetime_ms`, the token is valid until it is revoked. Raises
        OutcomeUnknownError if the answer was lost: then there may be a token that nobody has.
        """
        request = access_pb.CreateTokenRequest(user=user or "", description=description)
        if lifetime_ms is not None:
            request.lifetime.FromMilliseconds(lifetime_ms)
        answer = await self._caller.change(
            lambda c: c.access.CreateToken, request, access_pb.CreateTokenResponse, repeatable=False
        )
        return CreatedToken(answer.token, answer.user, access.token_of(answer.created))

    async def revoke_token(self, token_id: str, user: str | None = None) -> None:
        """Revoke a token, also for streams that are open. `user` is as in `create_token`.

        Raises UnknownUserError, and OutcomeUnknownError if the answer was lost.
        """
        request = access_pb.RevokeTokenRequest(user=user or "", token_id=token_id)
        await self._caller.change(
            lambda c: c.access.RevokeToken, request, access_pb.RevokeTokenResponse, repeatable=False
        )

    async def list_acls(self, matching: Acl | AclFilter | None = None) -> list[Acl]:
        """Return the ACLs that match the filter, or all, sorted by resource."""
        return await access.list_acls(self._caller, matching)

    async def add_acls(self, acls: Iterable[Acl]) -> None:
        """Add ACLs: all of them, or none. Those that exist already stay. Raises InvalidRequestError."""
        request = access_pb.AddAclsRequest(acls=map(access.acl_message, acls))
        await self._caller.change(lambda c: c.access.AddAcls, request, access_pb.AddAclsResponse, repeatable=True)

    async def remove_acls(self, matching: Iterable[Acl | AclFilter], *, validate_only: bool = False) -> list[Acl]:
        """Remove these ACLs and all that match one of the filters. Return those that existed.

        With `validate_only` they stay. Raises OutcomeUnknownError if the answer was lost.
        """
        request = access_pb.RemoveAclsRequest(filters=map(access.filter_message, matching), validate_only=validate_only)
        answer = await self._caller.change(
            lambda c: c.access.RemoveAcls, request, access_pb.RemoveAclsResponse, repeatable=False
        )
        return list(map(access.acl_of, answer.removed))

    async def check_access(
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
        return await access.check_access(self._caller, operation, resource_type, resource_name, user=user, host=host)

    # -- quotas, which each broker enforces for itself

    async def list_quotas(self) -> list[Quota]:
        """Return all quotas, sorted by the user, client or address that they apply to."""
        return await quotas.list_quotas(self._caller)

    async def set_quota(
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
        entity = quota_pb.QuotaEntity(user=user, client_id=client_id, ip=ip)
        await quotas.alter_quota(
            self._caller, quota_pb.QuotaChange(entity=entity, put=limits), validate_only=validate_only
        )

    async def remove_quota(
        self,
        names: Iterable[str] | None = None,
        *,
        user: str | None = None,
        client_id: str | None = None,
        ip: str | None = None,
        validate_only: bool = False,
    ) -> list[str]:
        """Remove the limits with these names, or all if `names` is None. Return the names of those that existed."""
        present: set[str] = set()
        with self._caller.open_session().connections.cluster.unchanged():
            listed = await self.list_quotas()
        for quota in listed:
            if (quota.user, quota.client_id, quota.ip) == (user, client_id, ip):
                present.update(quota.limits)
        to_remove = present if names is None else set(names)
        if to_remove:
            entity = quota_pb.QuotaEntity(user=user, client_id=client_id, ip=ip)
            await quotas.alter_quota(
                self._caller,
                quota_pb.QuotaChange(entity=entity, removed=sorted(to_remove)),
                validate_only=validate_only,
            )
        return sorted(present & to_remove)

    async def list_prefix_quotas(self) -> list[QuotaUsage]:
        """Return each limit of each prefix, with its usage. A team sees those of the prefixes of its topics."""
        return await quotas.list_prefix_quotas(self._caller)

    async def set_prefix_quota(self, prefix: str, limits: Mapping[str, int], *, validate_only: bool = False) -> None:
        """Limit what is kept under a prefix of names, as by {"stored_bytes": 200 * 2**30}. Its other limits stay.

        Raises InvalidRequestError, also if the prefix overlaps another one that has a quota.
        """
        await quotas.alter_prefix_quota(self._caller, prefix, limits, (), validate_only=validate_only)

    async def remove_prefix_quota(
        self, prefix: str, keys: Iterable[str] | None = None, *, validate_only: bool = False
    ) -> list[str]:
        """Remove these limits of a prefix, or all if `keys` is None. Return the keys of those that existed."""
        return await quotas.remove_prefix_quota(self._caller, prefix, keys, validate_only=validate_only)
