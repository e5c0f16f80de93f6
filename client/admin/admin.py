"""The asyncio admin client for topics, brokers and the cluster. Its base classes in `groups` and
`transactions` are for those.

A call goes to any broker that answers, and has a timeout. It is retried when that is harmless: reads, calls with a
request id, and changes to absolute values. Later reads of the same Admin see the changes that it made.
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Literal

from penstock.client.admin.calls import PAGE_SIZE
from penstock.client.admin.clients import BrokerClients, list_clients
from penstock.client.admin.descriptions import (
    BrokerDescription,
    BrokerLogs,
    BrokerUsage,
    ClusterDescription,
    HealthProblem,
    HealthReport,
    PartitionDescription,
    StoreRoom,
    TopicDescription,
    TrimmedPartition,
)
from penstock.client.admin.downtime import judged
from penstock.client.admin.partition_logs import LogSelection, list_logs
from penstock.client.admin.plans.balance import balanced
from penstock.client.admin.plans.load import Load, PlacedPartition, hindrances, placed_partitions, racks_of
from penstock.client.admin.plans.plan import MovePlan
from penstock.client.admin.plans.replication import with_replication_factor, without_node
from penstock.client.admin.quotas import QuotaAdmin
from penstock.client.admin.reassignment_descriptions import DowntimeCheck, Reassignment
from penstock.client.admin.reassignments import ReassignmentAdmin, reassignments_of
from penstock.client.admin.topic_config import ConfigValue, config_message, config_of, names_of_none, reset_names
from penstock.client.admin.trimming import TrimPoint, points_of, trim
from penstock.client.admin.voters import VoterAdmin, change_of
from penstock.client.errors import InvalidRequestError, UnknownPartitionError, UnknownTopicError
from penstock.client.network.addressee import for_node
from penstock.client.network.failures import UnknownCallError
from penstock.client.network.find_places import find_places
from penstock.client.network.retry import CallPolicy
from penstock.client.places import FoundPlace, named
from penstock.client.records import BeforeEnd, Isolation, PartitionOffset, Timestamp, TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.versions import NodeVersion
from penstock.v1 import cluster_service_pb2, common_pb2, topic_service_pb2

USAGE_TIMEOUT_MS = 5_000
"""How long a node may take to report its usage. Then it counts as not answering."""
_DURABILITY = {
    common_pb2.DURABILITY_COMMIT: "commit",
    common_pb2.DURABILITY_INTERVAL: "interval",
    common_pb2.DURABILITY_OS: "os",
}
_STORE_STATES = {
    common_pb2.STORE_STATE_OK: "ok",
    common_pb2.STORE_STATE_NEARLY_FULL: "nearly-full",
    common_pb2.STORE_STATE_FULL: "full",
}


class Admin(QuotaAdmin, ReassignmentAdmin, VoterAdmin):
    """Creates, changes and describes topics, groups, transactions, schemas, limits, brokers and the cluster.

    Use it as an async context manager.

    The settings of topics have the names of TopicConfig's fields; Kafka's names work too. `timeout_ms` is for each
    call, retries included. None: 30,000, but only about 1,000 while the cluster refuses connections and was never
    reached.
    """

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
        request = topic_service_pb2.CreateTopicRequest(
            name=name,
            partitions=partitions or 0,
            replication_factor=replication_factor or 0,
            config=config_message(config),
            assignments=[topic_service_pb2.ReplicaAssignment(replicas=replicas) for replicas in assignments or ()],
            request_id=self._open_session().unique(),
            validate_only=validate_only,
        )
        policy = CallPolicy(self._timeout_ms, write=True)
        answer = await self._call_any_cluster(
            lambda c: c.topics.CreateTopic, request, topic_service_pb2.CreateTopicResponse, policy
        )
        return _topic(answer.topic)

    async def delete_topic(self, name: str, *, validate_only: bool = False) -> None:
        """Delete a topic and its records. Raises UnknownTopicError, and OutcomeUnknownError if the answer was lost."""
        await self._change(
            lambda c: c.topics.DeleteTopic,
            topic_service_pb2.DeleteTopicRequest(name=name, validate_only=validate_only),
            topic_service_pb2.DeleteTopicResponse,
            repeatable=False,
        )

    async def list_topics(self, *, include_internal: bool = False) -> list[TopicDescription]:
        """Return all topics, sorted by name."""
        topics: list[TopicDescription] = []
        token = ""
        while True:
            answer = await self._read(
                lambda c: c.topics.ListTopics,
                topic_service_pb2.ListTopicsRequest(
                    page_size=PAGE_SIZE,
                    page_token=token,
                    include_internal=include_internal,
                    min_metadata_version=self._version,
                ),
                topic_service_pb2.ListTopicsResponse,
            )
            topics += [_topic(topic) for topic in answer.topics]
            token = answer.next_page_token
            if not token:
                return topics

    async def describe_topic(self, name: str) -> TopicDescription:
        """Return one topic. Raises UnknownTopicError."""
        answer = await self._read(
            lambda c: c.topics.DescribeTopic,
            topic_service_pb2.DescribeTopicRequest(name=name, min_metadata_version=self._version),
            topic_service_pb2.DescribeTopicResponse,
        )
        return _topic(answer.topic)

    async def alter_topic(
        self,
        name: str,
        config: Mapping[str, ConfigValue] | None = None,
        *,
        reset: Iterable[str] = (),
        validate_only: bool = False,
    ) -> TopicDescription:
        """Change the settings in `config`, and set those named in `reset` to their defaults. Keep the others."""
        request = topic_service_pb2.AlterTopicRequest(
            name=name,
            config=config_message(config),
            reset=[*reset_names(reset), *names_of_none(config)],
            validate_only=validate_only,
        )
        answer = await self._change(
            lambda c: c.topics.AlterTopic, request, topic_service_pb2.AlterTopicResponse, repeatable=True
        )
        return _topic(answer.topic)

    async def add_partitions(self, name: str, partitions: int, *, validate_only: bool = False) -> TopicDescription:
        """Increase the number of partitions to `partitions`. This changes the partitions of keys."""
        answer = await self._change(
            lambda c: c.topics.AddPartitions,
            topic_service_pb2.AddPartitionsRequest(name=name, partitions=partitions, validate_only=validate_only),
            topic_service_pb2.AddPartitionsResponse,
            repeatable=False,
        )
        return _topic(answer.topic)

    # -- cluster

    async def describe_cluster(self) -> ClusterDescription:
        """Return the brokers and topics at one metadata version."""
        answer = await self._read(
            lambda c: c.cluster.GetMetadata,
            cluster_service_pb2.GetMetadataRequest(min_metadata_version=self._version),
            cluster_service_pb2.GetMetadataResponse,
        )
        metadata = answer.metadata
        return ClusterDescription(
            metadata.cluster_id,
            metadata.metadata_version,
            metadata.controller if metadata.HasField("controller") else None,
            metadata.feature_level,
            tuple(_broker(broker) for broker in metadata.brokers),
            tuple(_topic(topic) for topic in metadata.topics),
            change_of(metadata),
            metadata.cluster_uuid,
        )

    async def cluster_id(self) -> str:
        """Return the id of the cluster that answers."""
        request = cluster_service_pb2.GetMetadataRequest(topics=cluster_service_pb2.TopicSelection())
        answer = await self._read(lambda c: c.cluster.GetMetadata, request, cluster_service_pb2.GetMetadataResponse)
        return answer.metadata.cluster_id

    async def list_brokers(self) -> list[BrokerDescription]:
        """Return all registered nodes, sorted by id."""
        brokers: list[BrokerDescription] = []
        token = ""
        while True:
            answer = await self._read(
                lambda c: c.cluster.ListBrokers,
                cluster_service_pb2.ListBrokersRequest(page_size=PAGE_SIZE, page_token=token),
                cluster_service_pb2.ListBrokersResponse,
            )
            brokers += [_broker(broker) for broker in answer.brokers]
            token = answer.next_page_token
            if not token:
                return brokers

    async def health(self) -> HealthReport:
        """Return whether all partitions are served and fully replicated, and the problems if not."""
        answer = await self._read(
            lambda c: c.cluster.GetHealth,
            cluster_service_pb2.GetHealthRequest(min_metadata_version=self._version),
            cluster_service_pb2.GetHealthResponse,
        )
        problems, warnings = (tuple(map(HealthProblem.of, found)) for found in (answer.problems, answer.warnings))
        return HealthReport(answer.healthy, problems, answer.metadata_version, warnings)

    async def broker_usage(self) -> list[BrokerUsage]:
        """Return what each registered node's process uses, sorted by id. A node that does not answer has an `error`."""
        return list(await asyncio.gather(*map(self._usage, await self.list_brokers())))

    async def list_clients(self, *, measure_ms: int = 1_000) -> list[BrokerClients]:
        """Measure for so long who uses each node, and how much. A node that does not answer has an `error`."""
        timeout_ms = min(self._timeout_ms, USAGE_TIMEOUT_MS)
        return await list_clients(self._open_session(), await self.list_brokers(), measure_ms, timeout_ms)

    async def list_offsets(
        self,
        topic: str,
        position: Literal["earliest", "latest"] | Timestamp | BeforeEnd | str = "latest",
        *,
        partitions: Iterable[int] | None = None,
        isolation: Isolation = "read_uncommitted",
    ) -> list[PartitionOffset]:
        """Return the offsets at a position in all or some partitions of a topic. The leaders answer.

        A position can be a text like "-100", "-2h" or "2026-01-31", but no offset.
        """
        session = self._open_session()
        place = named(position, session.clock.wall_ms()) if isinstance(position, str) else position
        if isinstance(place, int):
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"{position!r} is an offset already")
        known = await session.metadata.topic(topic, self._timeout_ms)
        chosen = range(len(known.partitions)) if partitions is None else sorted(set(partitions))
        wanted: dict[TopicPartition, FoundPlace] = {TopicPartition(topic, index): place for index in chosen}
        found = await find_places(session, wanted, isolation, self._timeout_ms)
        return [found[partition] for partition in wanted]

    async def trim_topic(
        self, topic: str, before: TrimPoint | Mapping[int, TrimPoint], *, partitions: Iterable[int] | None = None
    ) -> list[TrimmedPartition]:
        """Permanently delete the oldest records of all or some partitions of a topic. Return a result for each.

        `before` is the first offset to keep, at most the high watermark. Or it is a Timestamp: the first record at that
        time or later is kept. Or it is "everything": all records that were committed when the call began. Or it is the
        text of any other place, like "-7d" or "2026-01-31". A mapping has one of these for each partition. The call can
        be repeated without harm, also after an OutcomeUnknownError in a result. The results contain the errors of
        single partitions. An error that is raised came before any deletion.
        """
        session = self._open_session()
        with session.connections.cluster.unchanged():
            known = await session.metadata.topic(topic, self._timeout_ms)
        wanted = points_of(topic, len(known.partitions), before, partitions)
        return list((await trim(session, wanted, self._timeout_ms)).values())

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
        cluster = await self.describe_cluster()
        selection = LogSelection.of(cluster, node_ids, topics, strays_only=strays_only)
        return await list_logs(self._open_session(), selection, self._timeout_ms)

    async def list_reassignments(self) -> list[Reassignment]:
        """Return the reassignments in progress with what is copied so far, by topic and partition."""
        cluster = await self.describe_cluster()
        moving = {topic.name: topic for topic in cluster.topics if any(one.target for one in topic.partitions)}
        if not moving:
            return []
        nodes = {node for topic in moving.values() for one in topic.partitions if one.target for node in one.replicas}
        return reassignments_of(cluster, await self.list_logs(nodes, topics=moving))

    async def plan_replication_factor(self, topic: str, replication_factor: int) -> MovePlan:
        """Plan another number of replicas for a topic. Raises UnknownTopicError, and InvalidRequestError if impossible.

        Racks are used evenly, then the nodes with the fewest bytes. The preferred leaders stay.
        """
        partitions, racks = await self._placed()
        own = [one for one in partitions if one.name.topic == topic]
        if not own:
            raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {topic!r} does not exist", {"topic": topic})
        load = Load.of(racks, partitions)
        return MovePlan.of(own, with_replication_factor(own, replication_factor, load))

    async def plan_balance(self) -> MovePlan:
        """Plan an even spread of bytes and preferred leaders over the nodes, with as little copying as possible.

        No partition gets fewer copies or racks. Reassignments in progress count as complete.
        """
        partitions, racks = await self._placed()
        return MovePlan.of(partitions, balanced(partitions, Load.of(racks, partitions)))

    async def plan_without_node(self, node_id: int, successor: int | None = None) -> MovePlan:
        """Plan to move every replica of a node to other nodes, the successor first. The node may be down.

        Raises InvalidRequestError if a partition needs more nodes than are left, or a node is unknown or down.
        """
        cluster = await self.describe_cluster()
        partitions, racks = placed_partitions(cluster, await self.list_logs()), racks_of(cluster, [node_id])
        if successor is not None and successor not in racks:
            text = f"node {successor} cannot take partitions, only {sorted(racks)} can{hindrances(cluster, node_id)}"
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
        try:
            return MovePlan.of(partitions, without_node(partitions, node_id, Load.of(racks, partitions), successor))
        except InvalidRequestError as error:
            raise InvalidRequestError(error.reason, error.message + hindrances(cluster, node_id)) from None

    async def check_downtime(self, node_id: int) -> DowntimeCheck:
        """Return whether a node may go offline for a while, as for a restart. Raises InvalidRequestError."""
        request = cluster_service_pb2.CheckDowntimeRequest(node_id=node_id, min_metadata_version=self._version)
        try:
            answer = await self._read(
                lambda c: c.cluster.CheckDowntime, request, cluster_service_pb2.CheckDowntimeResponse
            )
        except PenstockError as error:
            if error.reason is not Reason.UNSUPPORTED:
                raise
            return judged(await self.describe_cluster(), await self.health(), node_id)
        return DowntimeCheck(node_id, tuple(answer.objections), tuple(answer.single_replicas))

    async def retire_broker(self, node_id: int, *, unregister: bool = False, validate_only: bool = False) -> None:
        """Take all leaderships from a node, and give it no new partition until `undrain_broker` or its next start.

        With `unregister`, the cluster forgets the node: it must have stopped, have no partitions, and be no voter.
        Raises InvalidRequestError.
        """
        await self._change(
            lambda c: c.cluster.RetireBroker,
            cluster_service_pb2.RetireBrokerRequest(
                node_id=node_id, unregister=unregister, validate_only=validate_only
            ),
            cluster_service_pb2.RetireBrokerResponse,
            repeatable=not unregister,
        )

    async def undrain_broker(self, node_id: int, *, validate_only: bool = False) -> bool:
        """Undo `retire_broker` for a running node. Return whether it was draining. Moves of partitions go on.

        Raises InvalidRequestError if there is no such node, UnavailableError if it is down or stopping, and
        OutcomeUnknownError: then repeat the call. A node of an older version refuses with UNSUPPORTED.
        """
        address = await self._address_of(node_id)
        request = cluster_service_pb2.UndrainBrokerRequest(
            node_id=node_id, validate_only=validate_only, min_metadata_version=self._version
        )
        try:
            answer = await self._open_session().caller.once(
                for_node(node_id, lambda c: c.cluster.UndrainBroker),
                request,
                cluster_service_pb2.UndrainBrokerResponse,
                address,
                self._timeout_ms,
                write=not validate_only,
            )
        except UnknownCallError:
            text = f"the version of node {node_id} cannot do this: start the node again, which also ends its drain"
            raise UnknownCallError(Reason.UNSUPPORTED, text) from None
        self._version = max(self._version, answer.metadata_version)
        return answer.was_draining

    async def _address_of(self, node_id: int) -> str:
        with self._open_session().connections.cluster.unchanged():
            brokers = {broker.node_id: broker for broker in await self.list_brokers()}
        if node_id not in brokers:
            text = f"no node {node_id} is registered, only {sorted(brokers)}"
            raise InvalidRequestError(Reason.INVALID_ARGUMENT, text)
        return f"{brokers[node_id].host}:{brokers[node_id].port}"

    async def plan_replicas(self, replicas: Mapping[TopicPartition, Sequence[int]]) -> MovePlan:
        """Say what moving partitions to these nodes would mean. Partitions that are there already are left out.

        Raises UnknownTopicError and UnknownPartitionError.
        """
        placed = {one.name: one for one in (await self._placed())[0]}
        for name in replicas:
            if name not in placed:
                text = f"there is no partition {name.partition} of a topic {name.topic!r}"
                raise UnknownPartitionError(Reason.UNKNOWN_PARTITION, text)
        changed = {name: tuple(wanted) for name, wanted in replicas.items() if placed[name].replicas != tuple(wanted)}
        return MovePlan.of(placed.values(), changed)

    async def _placed(self) -> tuple[list[PlacedPartition], dict[int, str]]:
        """Return all partitions with their sizes, and the nodes that can take replicas."""
        cluster = await self.describe_cluster()
        return placed_partitions(cluster, await self.list_logs()), racks_of(cluster)

    async def compact_store(self, node_id: int, *, validate_only: bool = False) -> StoreRoom:
        """Start to compact a node's store, so that it returns unused space to the disk. Return the sizes from before.

        The node leaves the cluster, copies its store, comes back with a higher node_epoch and catches up. Raises
        InvalidRequestError if there is no such node. Raises UnavailableError if the cluster needs the node now, if the
        disk has no space for the copy, or if the node does not serve. Raises OutcomeUnknownError if the answer was
        lost.
        """
        address = await self._address_of(node_id)
        answer = await self._open_session().caller.once(
            for_node(node_id, lambda c: c.cluster.CompactStore),
            cluster_service_pb2.CompactStoreRequest(validate_only=validate_only),
            cluster_service_pb2.CompactStoreResponse,
            address,
            self._timeout_ms,
            write=not validate_only,
        )
        return StoreRoom(answer.node_id, answer.used_bytes, answer.disk_bytes)

    async def store_room(self, node_id: int) -> StoreRoom:
        """Return the size of a node's store, also if it cannot be compacted now. Raises as `compact_store` does."""
        try:
            return await self.compact_store(node_id, validate_only=True)
        except PenstockError as error:
            try:
                return StoreRoom(node_id, int(error.metadata["used_bytes"]), int(error.metadata["disk_bytes"]))
            except KeyError:
                raise error from None

    # -- inside

    async def _usage(self, broker: BrokerDescription) -> BrokerUsage:
        try:
            answer = await self._open_session().caller.once(
                for_node(broker.node_id, lambda c: c.cluster.GetBrokerUsage),
                cluster_service_pb2.GetBrokerUsageRequest(),
                cluster_service_pb2.GetBrokerUsageResponse,
                f"{broker.host}:{broker.port}",
                min(self._timeout_ms, USAGE_TIMEOUT_MS),
            )
        except PenstockError as error:
            return BrokerUsage(broker.node_id, None, None, None, error)
        used = BrokerUsage(broker.node_id, answer.cpu_time_ms, answer.resident_bytes, answer.uptime_ms)
        if answer.store_state == common_pb2.STORE_STATE_UNSPECIFIED:  # an older version
            return used
        return replace(
            used,
            store_state=_STORE_STATES.get(answer.store_state, str(answer.store_state)),
            store_used_bytes=answer.store_used_bytes,
            store_capacity_bytes=answer.store_capacity_bytes,
            store_disk_bytes=answer.store_disk_bytes,
            disk_free_bytes=answer.disk_free_bytes,
            retention_paused=answer.retention_paused,
        )


def _topic(topic: topic_service_pb2.Topic) -> TopicDescription:
    return TopicDescription(
        topic.topic_id,
        topic.name,
        topic.replication_factor,
        config_of(topic.config),
        tuple(map(_partition, topic.partitions)),
    )


def _partition(partition: topic_service_pb2.Partition) -> PartitionDescription:
    return PartitionDescription(
        partition=partition.partition,
        leader=partition.leader if partition.HasField("leader") else None,
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        replicas=tuple(partition.replicas),
        isr=tuple(partition.isr),
        elr=tuple(partition.elr),
        target=tuple(partition.target),
        adding=tuple(partition.adding),
    )


def _broker(broker: cluster_service_pb2.Broker) -> BrokerDescription:
    version, commit = NodeVersion.of(broker.version)  # an older node passes on what a newer one has registered
    return BrokerDescription(
        node_id=broker.node_id,
        host=broker.host,
        port=broker.port,
        rack=broker.rack,
        node_epoch=broker.node_epoch,
        fenced=broker.fenced,
        durability=_DURABILITY.get(broker.durability, str(broker.durability)),
        voter=broker.voter,
        version=version,
        store_state=_STORE_STATES.get(broker.store_state),
        draining=broker.draining,
        commit=broker.commit or commit or None,
    )
