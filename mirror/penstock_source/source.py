"""Reads another Penstock cluster for a mirror: its topics, records, consumer groups and ACLs."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence, Sized
from contextlib import asynccontextmanager

from penstock.backup.copies.replicas import present_factor
from penstock.client.admin.access import Acl
from penstock.client.admin.topic_requests import topic_of
from penstock.client.errors import AccessDeniedError, TlsError, is_retriable, is_unknown
from penstock.client.network.list_offsets import list_offsets
from penstock.client.records import Timestamp, TopicPartition
from penstock.mirror.admin import MirrorAdmin
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.penstock_source.epochs import DivergenceChecker
from penstock.mirror.penstock_source.groups import read_groups
from penstock.mirror.penstock_source.inspection import PositionInspector
from penstock.mirror.penstock_source.leaders import SourceLeaders
from penstock.mirror.penstock_source.reader import LeaderReader
from penstock.mirror.source import SourceCluster, SourceGroup, SourcePosition, SourceRead, SourceTopic
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import INTERNAL_TOPICS
from penstock.protocol.lineage import TopicLineage
from penstock.protocol.printable import command_line
from penstock.v1.mirror_service_pb2 import ReadAccessRequest, ReadAccessResponse, SourceUsers
from penstock.v1.mirror_service_pb2_grpc import MirrorServiceStub
from penstock.v1.topic_service_pb2 import Topic, TopicConfig

CALL_TIMEOUT_MS = 30_000
METADATA_AGE_MS = 3_000
"""A fetch refreshes metadata that is older than this, because a leader that hangs reports no fault."""
_INTERNAL_PREFIX = "__"
_OF_USERS = ", nor are passwords and tokens, except with --users"


class PenstockSource:
    """A Penstock cluster as the source of a mirror. The protocol MirrorSource documents the methods.

    It binds the admin client to its present cluster, even if another one takes over all the addresses (ADR 40).
    """

    def __init__(self, admin: MirrorAdmin) -> None:
        """`admin` must be open. The caller closes it."""
        self.admin = admin
        self._caller = admin._caller  # noqa: SLF001 - its session is not for applications
        self._session = self._caller.open_session()
        self._session.connections.cluster.may_start_afresh = False
        self._leaders = SourceLeaders(self._session)
        self._checker = DivergenceChecker(self._session)
        self._inspector = PositionInspector(self._session, self._leaders, self._checker)
        self._readers: dict[int, LeaderReader] = {}
        self._described: dict[str, SourceTopic] = {}

    async def describe(self, is_wanted: Callable[[str], bool]) -> SourceCluster:
        """See MirrorSource. A topic that is being restored is left out until it is complete.

        A topic that the user may no longer see stays listed: it was not deleted, and a read names the missing ACL.
        """
        async with _reading("its topics"):
            metadata = await self._leaders.describe(self._caller.timeout_ms)
            self._caller.version = max(self._caller.version, metadata.metadata_version)
            seen = {topic.name for topic in metadata.topics}
            internal = await self._internal(seen)
            vanished = [name for name in self._described if name not in seen]
            hidden = await self._leaders.denied(vanished, self._caller.timeout_ms)
        topics = {name: self._described[name] for name in hidden if name in self._described and is_wanted(name)}
        for topic in metadata.topics:
            if topic.name not in internal and not topic.config.restoring and is_wanted(topic.name):
                topics[topic.name] = _topic_of(topic)
        self._described = {
            name: one for name, one in self._described.items() if name in seen or name in hidden
        } | topics
        self._leaders.use(topics)
        return SourceCluster(f"{metadata.cluster_id}/{metadata.cluster_uuid}", dict(sorted(topics.items())))

    outline = describe

    async def _internal(self, names: set[str]) -> set[str]:
        """Return the internal topics among these names. A user's topic may begin with `__` too, and is then listed."""
        possible = {name for name in names if name.startswith(_INTERNAL_PREFIX)}
        if possible <= INTERNAL_TOPICS:
            return possible
        return possible - {topic.name for topic in await self.admin.list_topics()}

    def leader_of(self, partition: TopicPartition) -> int | None:
        """See MirrorSource."""
        return self._leaders.node_of(partition)

    async def fetch(
        self, leader: int, positions: Sequence[SourcePosition], max_bytes: int, wait_ms: int
    ) -> list[SourceRead]:
        """See MirrorSource. Between calls, the leader's stream buffers about `max_bytes` more."""
        if leader not in self._readers:
            self._readers[leader] = LeaderReader(self._session, leader, self._leaders, self._checker)
        reads = await self._readers[leader].fetch(positions, max_bytes, wait_ms)
        has_faults = any(read.fault is not None for read in reads)
        self._leaders.renew_soon(if_older_ms=0 if has_faults else METADATA_AGE_MS)
        return reads

    async def inspect(self, positions: Sequence[SourcePosition]) -> list[SourceRead]:
        """See MirrorSource. The answers are in the order of the positions."""
        return await self._inspector.inspect(positions)

    async def groups(self, group_ids: Collection[str] | None) -> list[SourceGroup]:
        """See MirrorSource. With None, only the groups that the user may describe are returned."""
        async with _reading("its groups"):
            return await read_groups(self._caller, group_ids)

    async def sizes(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        """See MirrorSource. Nodes report sizes only to a user who may describe the cluster."""
        wanted = set(partitions)
        async with _reading("the sizes of its logs"):
            nodes = await self.admin.list_logs()
        logs = (log for node in nodes for log in node.logs if log.leader)
        sizes = {TopicPartition(log.topic or "", log.partition): log.total_bytes for log in logs}
        return {partition: size for partition, size in sizes.items() if partition in wanted}

    async def offsets_at(self, partitions: Collection[TopicPartition], time_ms: int) -> dict[TopicPartition, int]:
        """See MirrorSource."""
        async with _reading("the offsets of a time"):
            wanted = dict.fromkeys(partitions, Timestamp(time_ms))
            await self._caller.refresh_topics(sorted({partition.topic for partition in wanted}))
            offsets = await list_offsets(self._session, wanted, "read_uncommitted", self._caller.timeout_ms)
        return {partition: one.offset for partition, one in offsets.items() if one.timestamp_ms is not None}

    async def acls(self) -> tuple[list[Acl], list[str]]:
        """See MirrorSource."""
        async with _reading("its ACLs"):
            return await self.admin.list_acls(), []

    async def read_access(self, known: SourceUsers) -> ReadAccessResponse:
        """Return the users and ACLs, or `unchanged` if `known` is still the latest state."""
        request = ReadAccessRequest(known_origin=known.origin if known.version else "", known_version=known.version)
        async with _reading("its users"):
            try:
                return await self._caller.read(
                    lambda c: MirrorServiceStub(c.channel).ReadAccess, request, ReadAccessResponse
                )
            except AccessDeniedError:
                user = (await self.admin.identity()).user
                advice = f"run `{command_line('penstock acl add', user, options='--read cluster')}` there"
        raise MirrorError(f"the source does not tell its users: {advice}")

    async def requires_login(self) -> bool:
        """See MirrorSource. A node that asks for a certificate may ask every client for one."""
        async with _reading("its ACLs"):
            identity = await self.admin.identity()
        return identity.require_login or identity.method == "certificate"

    async def unmovable(self, *, with_users: bool = False) -> list[str]:
        """See MirrorSource. `with_users` says that the mirror copies the users."""
        admin = self.admin
        async with _reading("its users and quotas"):
            sentences = [
                "" if with_users else await _left_behind(admin.list_users(), "user", _OF_USERS),
                await _left_behind(admin.list_quotas(), "quota", ", except those of prefixes"),
            ]
        return [sentence for sentence in sentences if sentence]

    async def close(self) -> None:
        """End the streams and tasks. The admin client stays open."""
        await asyncio.gather(self._leaders.close(), *(reader.close() for reader in self._readers.values()))


def _topic_of(topic: Topic) -> SourceTopic:
    config = TopicConfig()
    config.CopyFrom(topic.config)
    config.ClearField("restoring")
    config.ClearField("mirror")
    config.explicit[:] = [name for name in config.explicit if name not in {"restoring", "mirror"}]
    lineage = TopicLineage.parse(topic.lineage)
    factor = present_factor(topic_of(topic))
    return SourceTopic(topic.name, topic.topic_id, len(topic.partitions), factor, config, lineage=lineage)


async def _left_behind(listing: Awaitable[Sized], noun: str, more: str) -> str:
    """Return a sentence about the things of one kind that are not copied, or "" if the source has none."""
    try:
        count = len(await listing)
    except AccessDeniedError as error:
        return f"Whether the source has {noun}s is not known: {error.message}. A mirror does not copy them."
    has = f"The source has {count:,} {noun}{'' if count == 1 else 's'}"
    return f"{has}. {noun.capitalize()}s are not copied{more}. `penstock backup` carries them." if count else ""


@asynccontextmanager
async def _reading(what: str) -> AsyncIterator[None]:
    """Limit the duration of the enclosed calls, and turn their errors into MirrorErrors."""
    try:
        async with asyncio.timeout(CALL_TIMEOUT_MS / 1000 + 1):  # the extra second lets a call time out first
            yield
    except AccessDeniedError as error:
        raise MirrorError(
            f"the source does not tell {what}: {error.message}. Give the user this right there"
        ) from error
    except PenstockError as error:
        is_temporary = (is_retriable(error) or is_unknown(error)) and not isinstance(error, TlsError)
        kind = SourceUnavailableError if is_temporary else MirrorError
        raise kind(f"the source does not tell {what}: {error.message}") from error
    except TimeoutError:
        raise SourceUnavailableError(f"the source has not told {what} within {CALL_TIMEOUT_MS // 1000} s") from None
