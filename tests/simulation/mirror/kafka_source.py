"""The model of Kafka as a MirrorSource.

Records, bounds and leaders pass through the mirror's real reader of Kafka: the model answers its Metadata, Fetch,
ListOffsets, OffsetForLeaderEpoch and DescribeLogDirs, as messages that are decoded already. Settings, groups and
schemas come directly.
"""

import asyncio
import contextlib
from types import SimpleNamespace as Message
from unittest import mock
from uuid import UUID

from penstock.client.admin.topic_config import config_message
from penstock.client.records import TopicPartition
from penstock.mirror.errors import SourceUnavailableError
from penstock.mirror.kafka import cluster as kafka_cluster
from penstock.mirror.kafka.settings import ConnectionSettings
from penstock.mirror.kafka.source import KafkaSource
from penstock.mirror.source import SourceCluster, SourceGroup, SourceOffset, SourceTopic
from penstock.protocol.address import Address
from tests.simulation.mirror.kafka_cluster import APPEND_TIMES, BROKERS, COMPACTED
from tests.simulation.mirror.kafka_log import UNDEFINED

CLUSTER_ID = "east"
OUT_OF_RANGE, UNKNOWN_PARTITION, NOT_LEADER, FENCED_EPOCH, UNKNOWN_EPOCH = 1, 3, 6, 74, 75
NOT_AVAILABLE, UNKNOWN_TOPIC_ID = 78, 100
EARLIEST, READ_COMMITTED = -2, 1
SILENT_S = 5.0
"""A connection gives up a broker that says nothing for so long."""


class _RefusalError(Exception):
    """The error code of a partition."""


class BrokerAnswers:
    """What one broker says at this moment."""

    def __init__(self, kafka, node_id):
        self._kafka, self._node_id = kafka, node_id
        deposed = kafka.deposed
        self._is_deposed = deposed is not None and deposed[0] == node_id
        if self._is_deposed:
            _, self._topics, self._logs = deposed
        else:
            self._topics = {name: (one, one.partitions) for name, one in kafka.topics.items()}
            self._logs = {one: (one.leader, one.log) for one in kafka.partitions()}

    def _led(self, name, index, epoch):
        """Return partition, log and high watermark, if this broker leads in that epoch."""
        partitions = self._topics[name][1] if name in self._topics else ()
        if index >= len(partitions):
            raise _RefusalError(UNKNOWN_PARTITION)
        partition = partitions[index]
        leader, log = self._logs[partition]
        if epoch != log.epoch:
            raise _RefusalError(FENCED_EPOCH if epoch < log.epoch else UNKNOWN_EPOCH)
        if leader != self._node_id:
            raise _RefusalError(NOT_LEADER)
        is_known = self._is_deposed or partition.lagging_end is None
        return partition, log, log.end if is_known else max(log.start, partition.lagging_end)

    def metadata(self, fields):
        fenced = None if self._is_deposed else self._kafka.deposed and self._kafka.deposed[0]
        names = self._topics if fields["topics"] is None else sorted(one["name"] for one in fields["topics"])
        brokers = [Message(node_id=one, host="kafka", port=one) for one in BROKERS if one != fenced]
        return Message(cluster_id=CLUSTER_ID, brokers=brokers, topics=[self._topic(name) for name in names])

    def _topic(self, name):
        topic, partitions = self._topics.get(name, (None, ()))
        leaders = [
            Message(partition_index=index, leader_id=leader, leader_epoch=log.epoch, replica_nodes=BROKERS)
            for index, (leader, log) in enumerate(self._logs[one] for one in partitions)
        ]
        return Message(
            name=name,
            error_code=0 if topic else UNKNOWN_PARTITION,
            topic_id=topic and UUID(bytes=topic.topic_id),
            partitions=leaders,
            is_internal=False,
            authorized_operations=None,
        )

    def list_offsets(self, fields):
        def answer(name, asked):
            index = asked["partition_index"]
            try:
                _, log, mark = self._led(name, index, asked["current_leader_epoch"])
            except _RefusalError as refusal:
                return Message(partition_index=index, error_code=refusal.args[0], offset=-1)
            if asked["timestamp"] == EARLIEST:
                return Message(partition_index=index, error_code=0, offset=log.start)
            if mark < log.epochs[-1][1]:  # KIP-207
                return Message(partition_index=index, error_code=NOT_AVAILABLE, offset=-1)
            if asked["timestamp"] >= 0:
                return Message(partition_index=index, error_code=0, offset=log.offset_at(asked["timestamp"]))
            offset = log.stable_end if fields["isolation_level"] == READ_COMMITTED else log.end
            return Message(partition_index=index, error_code=0, offset=offset)

        topics = [(topic["name"], topic["partitions"]) for topic in fields["topics"]]
        return Message(topics=[Message(name=n, partitions=[answer(n, one) for one in all_]) for n, all_ in topics])

    def log_dirs(self, fields):
        def sizes(name, indexes):
            logs = (self._logs[one][1] for one in self._topics.get(name, (None, ()))[1])
            return [
                Message(partition_index=index, partition_size=log.size_bytes, is_future_key=False)
                for index, log in enumerate(logs)
                if index in indexes
            ]

        topics = [Message(name=t["topic"], partitions=sizes(t["topic"], t["partitions"])) for t in fields["topics"]]
        return Message(results=[Message(topics=topics)])

    def epoch_ends(self, fields):
        def answer(name, asked):
            code, (epoch, end) = 0, UNDEFINED
            try:
                _, log, _ = self._led(name, asked["partition"], asked["current_leader_epoch"])
                epoch, end = log.end_of_epoch(asked["leader_epoch"])
            except _RefusalError as refusal:
                code = refusal.args[0]
            return Message(partition=asked["partition"], error_code=code, leader_epoch=epoch, end_offset=end)

        topics = [(topic["topic"], topic["partitions"]) for topic in fields["topics"]]
        return Message(topics=[Message(topic=n, partitions=[answer(n, one) for one in all_]) for n, all_ in topics])

    def fetch(self, fields):
        names = {topic.topic_id: name for name, (topic, _) in self._topics.items()}
        responses, size = [], 0
        for topic in fields["topics"]:
            responses.append(Message(topic_id=topic["topic_id"], partitions=[]))
            for asked in topic["partitions"]:
                data = Message(partition_index=asked["partition"], error_code=0, diverging_epoch=None, records=b"")
                data.preferred_read_replica, bytes_left = (
                    -1,
                    min(asked["partition_max_bytes"], fields["max_bytes"] - size),
                )
                try:
                    self._read(names.get(topic["topic_id"].bytes), fields | asked, data, bytes_left, is_first=not size)
                except _RefusalError as refusal:
                    data.error_code = refusal.args[0]
                size += len(data.records)
                responses[-1].partitions.append(data)
        return Message(error_code=0, throttle_time_ms=0, responses=responses)

    def _read(self, name, asked, data, bytes_left, *, is_first):
        if name is None:
            raise _RefusalError(UNKNOWN_TOPIC_ID)
        partition, log, mark = self._led(name, asked["partition"], asked["current_leader_epoch"])
        offset, epoch = asked["fetch_offset"], asked["last_fetched_epoch"]
        data.log_start_offset, data.last_stable_offset, data.high_watermark = log.start, log.stable_below(mark), mark
        if epoch >= 0:
            known, end = log.end_of_epoch(epoch)
            if (known, end) == UNDEFINED or offset < log.start:
                raise _RefusalError(OUT_OF_RANGE)
            if known < epoch or end < offset:
                data.diverging_epoch = Message(epoch=known, end_offset=end)
                return
        if not log.start <= offset <= log.end:
            raise _RefusalError(OUT_OF_RANGE)
        is_committed = asked["isolation_level"] == READ_COMMITTED
        end = data.last_stable_offset if is_committed else mark
        data.records, aborted = log.read(offset, end, bytes_left, at_least_one=is_first)
        data.aborted_transactions = aborted if is_committed else None
        if data.records:
            partition.served[log.number] = max(partition.served.get(log.number, 0), end)


_ANSWERS = {
    "Metadata": BrokerAnswers.metadata,
    "ListOffsets": BrokerAnswers.list_offsets,
    "OffsetForLeaderEpoch": BrokerAnswers.epoch_ends,
    "DescribeLogDirs": BrokerAnswers.log_dirs,
    "Fetch": BrokerAnswers.fetch,
}


class ModelBrokers:
    """In the place of the connections to the brokers, which it does not model."""

    def __init__(self, kafka, process):
        self._kafka, self._process = kafka, process
        self.login = Message(check_cluster=lambda *_: None, cluster_id=CLUSTER_ID)

    async def travel(self, node_id=None):
        """Let a message go one way. It may be slow, or get lost."""
        kafka, rng = self._kafka, self._process.rng
        await asyncio.sleep(rng.random() * (0.7 if kafka.now < kafka.slow_until else 0.004))
        if node_id is not None and (left_s := kafka.silent_until[node_id] - kafka.now) > 0:
            await asyncio.sleep(min(left_s, SILENT_S))
        is_down = node_id is not None and kafka.now < max(kafka.down_until[node_id], kafka.silent_until[node_id])
        if is_down or kafka.is_lost or (kafka.now < kafka.failing_until and rng.random() < 0.3):
            await asyncio.sleep(0.05)
            raise SourceUnavailableError("the connection was lost")

    async def call(self, address, api, fields, wait_s=0.0):
        await self.travel(address.port)
        deadline = self._kafka.now + wait_s
        while True:
            answer = _ANSWERS[api.name](BrokerAnswers(self._kafka, address.port), fields)
            if self._kafka.now >= deadline - 1e-6 or _has_news(answer):
                break
            self._kafka.waiters.append(waiter := asyncio.get_running_loop().create_future())
            await asyncio.wait([waiter], timeout=deadline - self._kafka.now)
        await self.travel(address.port)
        return answer

    @contextlib.asynccontextmanager
    async def connection(self, address, *, fetches=False):
        until_s = self._kafka.throttled_until

        async def call(*arguments):
            await asyncio.sleep(max(0.0, until_s - self._kafka.now))
            return await self.call(address, *arguments)

        yield Message(throttled_until_s=until_s, call=call)

    async def version(self, address, api):
        """Kafka 4 lacks the first version of Fetch, and the model lacks remote storage. No other is asked for."""
        assert (api.name, api.newest) in {("Fetch", 0), ("ListOffsets", 8)}

    def keep_only(self, addresses):
        """There is nothing to close."""

    def close(self):
        """There is nothing to close."""


def _has_news(fetched):
    return any(one.records or one.error_code or one.diverging_epoch for t in fetched.responses for one in t.partitions)


class ModelSource(KafkaSource):
    """The MirrorSource and the SchemaCopier of one process."""

    def __init__(self, world, process):
        self._world, self._kafka, self._process = world, world.kafka, process
        self._brokers = ModelBrokers(world.kafka, process)
        with mock.patch.object(kafka_cluster, "Brokers", return_value=self._brokers):
            cluster = kafka_cluster.Cluster(ConnectionSettings(tuple(Address("kafka", one) for one in BROKERS)))
        super().__init__(cluster, unverified=False)

    async def fetch(self, leader, positions, max_bytes, wait_ms):
        self._process.look_at_memory()
        return await super().fetch(leader, positions, max_bytes, wait_ms)

    async def _answer(self, read):
        """Return what is so at some moment of the call."""
        await self._brokers.travel()
        answer = read()
        await asyncio.sleep(max(0.0, self._process.stalled_until - self._kafka.now))
        await self._brokers.travel()
        return answer

    async def describe(self, is_wanted):
        def read():
            return {name: self._described(one) for name, one in self._kafka.topics.items() if is_wanted(name)}

        await asyncio.sleep(max(0.0, self._kafka.settings_held_until - self._kafka.now))
        topics = await self._answer(read)
        await self._cluster.renew(list(topics))
        return SourceCluster(CLUSTER_ID, topics)

    def _described(self, topic):
        config = {"retention_bytes": topic.retention_bytes, "min_insync_replicas": 2, "cleanup_policy": "delete"}
        if topic.name == COMPACTED:
            tombstone_ms = int(1000 * self._world.traits.tombstone_s)
            config |= {"cleanup_policy": "compact", "delete_retention_ms": tombstone_ms, "min_dirty_ratio": 0}
        if topic.name == APPEND_TIMES:
            config |= {"timestamp_type": "append"}
        return SourceTopic(topic.name, topic.topic_id, len(topic.partitions), len(BROKERS), config_message(config))

    async def groups(self, group_ids):
        chosen = [one for name, one in self._kafka.groups.items() if group_ids is None or name in group_ids]
        return await self._answer(
            lambda: [_group(one, self._kafka.now) for one in chosen if one.members or one.offsets]
        )

    async def unmovable(self):
        """The model has no users, quotas or share groups."""
        return []

    async def copy(self):
        """Copy the schemas."""
        await self._brokers.travel()
        schemas = self._kafka.schemas
        await asyncio.sleep(self._world.traits.schemas_s if schemas > self._world.audit.schemas else 0.0)
        await self._brokers.travel()
        self._world.audit.schemas = max(self._world.audit.schemas, schemas)


def _group(group, now):
    if group.pending:
        group.unsettled_at = now
    offsets = {
        TopicPartition(one.topic.name, one.index): SourceOffset(offset, f"at {offset}")
        for one, offset in group.offsets.items()
    }
    return SourceGroup(group.group_id, group.members, offsets, is_settled=not group.pending)
