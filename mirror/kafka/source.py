"""A Kafka cluster as the source from which a mirror copies topics. Implements the interface MirrorSource."""

from collections.abc import Callable, Collection, Sequence
from typing import Self

from penstock.client.admin.access import Acl
from penstock.client.records import TopicPartition
from penstock.mirror.errors import MirrorError
from penstock.mirror.kafka.cluster import Cluster, time_limit
from penstock.mirror.kafka.groups import read_groups
from penstock.mirror.kafka.inventory import find_unmovable, log_sizes, offsets_at, read_acls
from penstock.mirror.kafka.lost_epochs import LostEpochJudge
from penstock.mirror.kafka.messages import FETCH
from penstock.mirror.kafka.reader import PartitionReader
from penstock.mirror.kafka.settings import ConnectionSettings
from penstock.mirror.kafka.topics import describe_topics
from penstock.mirror.source import SourceCluster, SourceGroup, SourcePosition, SourceRead
from penstock.mirror.topics import tombstone_retention_ms


class KafkaSource:
    """A Kafka cluster that is copied. `open_kafka_source` makes one; MirrorSource has the contract."""

    def __init__(self, cluster: Cluster, *, unverified: bool) -> None:
        self._cluster = cluster
        self._verifies = not unverified
        self.judge = LostEpochJudge(self)
        self._reader = PartitionReader(cluster, self.judge, verifies=self._verifies)

    @classmethod
    async def open(cls, settings: ConnectionSettings, *, unverified: bool = False) -> Self:
        """Connect to a broker, and check its version. Raises SourceUnavailableError and MirrorError."""
        cluster = Cluster(settings)
        try:
            async with time_limit():
                await cluster.metadata(())
                version = await cluster.brokers.version(cluster.any_address, FETCH)
        except BaseException:
            await cluster.close()
            raise
        if version is None and not unverified:
            await cluster.close()
            raise MirrorError(
                f"the source at {cluster.any_address} is older than Kafka 3.1, so the mirror could not notice if a "
                "topic is made again or a log is truncated there. Upgrade it, or accept that with --unverified"
            )
        return cls(cluster, unverified=unverified)

    async def describe(self, is_wanted: Callable[[str], bool]) -> SourceCluster:
        """Return the wanted topics that the user may describe."""
        async with time_limit():
            topics = await describe_topics(self._cluster, is_wanted, verifies=self._verifies)
        self._reader.compacts |= {name: tombstone_retention_ms(one) is not None for name, one in topics.items()}
        return SourceCluster(self._cluster.brokers.login.cluster_id, topics)

    async def outline(self, is_wanted: Callable[[str], bool]) -> SourceCluster:
        """Like `describe`, but from the metadata alone."""
        async with time_limit():
            topics = await describe_topics(self._cluster, is_wanted, verifies=self._verifies, with_settings=False)
        return SourceCluster(self._cluster.brokers.login.cluster_id, topics)

    def leader_of(self, partition: TopicPartition) -> int | None:
        """Return the node id of the leader. If there is none, ask again in the background."""
        leader = self._cluster.leader(partition)
        if leader is None:
            self._cluster.renew_soon(partition.topic)
        return None if leader is None else leader.node_id

    async def fetch(
        self, leader: int, positions: Sequence[SourcePosition], max_bytes: int, wait_ms: int
    ) -> list[SourceRead]:
        """Read committed batches from a leader. Their bounds may be too low just after an election."""
        return await self._reader.fetch(leader, positions, max_bytes, wait_ms)

    async def inspect(self, positions: Sequence[SourcePosition]) -> list[SourceRead]:
        """Return for each position its bounds or its fault. A batch is known to be unreadable only after a fetch."""
        return await self._reader.inspect(positions)

    async def groups(self, group_ids: Collection[str] | None) -> list[SourceGroup]:
        """Return consumer groups of all protocols, by name."""
        async with time_limit():
            return await read_groups(self._cluster, group_ids)

    async def sizes(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        """Return the bytes on the leaders' disks, with an estimate of those in remote storage."""
        async with time_limit():
            return await log_sizes(self._cluster, partitions)

    async def offsets_at(self, partitions: Collection[TopicPartition], time_ms: int) -> dict[TopicPartition, int]:
        """Ask the leaders for the offsets of a time."""
        async with time_limit():
            return await offsets_at(self._cluster, partitions, time_ms)

    async def acls(self) -> tuple[list[Acl], list[str]]:
        """Return the ACLs, and a sentence for each that has no equivalent in Penstock."""
        async with time_limit():
            return await read_acls(self._cluster)

    async def requires_login(self) -> bool:
        """See MirrorSource. Kafka decides it for each listener, and the mirror knows only its own."""
        return self._cluster.is_secured

    async def unmovable(self) -> list[str]:
        """Return a sentence each for share groups, SCRAM passwords, quotas and transactional ids, if there are any."""
        async with time_limit():
            return await find_unmovable(self._cluster)

    async def close(self) -> None:
        """Close the connections. Calls that are under way fail."""
        await self.judge.close()
        await self._cluster.close()
