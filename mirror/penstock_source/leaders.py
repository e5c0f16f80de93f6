"""Tracks the partition leaders of a mirror's Penstock source. Owns the task that refreshes the source's metadata.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from penstock.client.network.catalog import NO_LEADER
from penstock.client.network.retry import CallRetryPolicy, RetryingCaller
from penstock.client.network.session import ClientSession
from penstock.client.records import TopicPartition
from penstock.client.tasks import end_tasks
from penstock.mirror.penstock_source.faults import epoch_of, other_leadership, unavailable, with_next_step
from penstock.mirror.source import SourceFault, SourceFaultKind, SourcePosition
from penstock.protocol.errors import PenstockError
from penstock.v1 import cluster_service_pb2 as pb

RENEWAL_TIMEOUT_MS = 4_000
BRIEF_ATTEMPT_MS = 1_500
"""The timeout of an attempt to read metadata without topics. Then another node is asked."""
ATTEMPT_MS = 5_000
RENEWAL_PAUSE_MS = 100
"""The least time between two renewals in the background."""


class PartitionLeader(NamedTuple):
    """The leader of a partition."""

    node_id: int
    address: str
    leader_epoch: int


class SourceLeaders:
    """The leaders of the topics that the mirror reads. The metadata comes from the controller if that answers."""

    def __init__(self, session: ClientSession) -> None:
        self._session = session
        session.connections.needs_each_node = True
        self._catalog = session.metadata.catalog
        self._caller = RetryingCaller(session.connections, self._controller_first, session.clock, session.rng)
        self._names: dict[str, None] = {}
        """The topics in use."""
        self._unasked: set[str] = set()
        """The topics in use about which no answer has come yet."""
        self._version = -1
        """The metadata version at which all topics in use were read."""
        self._failure = "the source has not answered yet"
        self._is_outdated = False
        """Whether the last renewal has failed, so that a partition may have got a leader since."""
        self._renewed_ms = session.clock.monotonic_ms()
        self._renewal: asyncio.Task[None] | None = None
        self._is_closed = False

    async def describe(self, timeout_ms: int) -> pb.ClusterMetadata:
        """Return the metadata of all topics that the user may see. Raises PenstockError."""
        await self._read((), CallRetryPolicy(timeout_ms, BRIEF_ATTEMPT_MS))  # to find the controller
        self._catalog.check_own_addresses()
        return await self._read(None, CallRetryPolicy(timeout_ms, ATTEMPT_MS))

    async def denied(self, names: Sequence[str], timeout_ms: int) -> Sequence[str]:
        """Return those of these topics that the user may not see. Raises PenstockError."""
        return (await self._read(names, CallRetryPolicy(timeout_ms, ATTEMPT_MS))).denied_topics if names else ()

    def use(self, names: Iterable[str]) -> bool:
        """Refresh these topics from now on. Return whether all topics in use are known, or known to be absent."""
        for name in names:
            if name not in self._names:
                self._names[name] = None
                self._version = -1
                if name not in self._catalog.topics:
                    self._unasked.add(name)
        return not self._unasked

    def node_of(self, partition: TopicPartition) -> int | None:
        """Return the leader's node id. If none is known, renew the metadata soon."""
        topic = self._catalog.topics.get(partition.topic)
        if topic is not None and 0 <= partition.partition < len(topic.partitions):
            leader = topic.partitions[partition.partition].leader
            if leader != NO_LEADER:
                return leader
        self.use([partition.topic])
        self.renew_soon()
        return None

    def leader_for(self, position: SourcePosition) -> PartitionLeader | SourceFault:
        """Return the leader, or a fault. A leader with a lower epoch than the position's cannot check it (rule 61)."""
        name, index = position.partition
        topic = self._catalog.topics.get(name)
        if topic is None and name in self._unasked:
            return unavailable(self._failure)
        if topic is None and name in self._catalog.denied:
            return unavailable(f"the mirror's user may not DESCRIBE and READ topic {name!r}")
        if topic is None or topic.topic_id != position.topic_id:
            return SourceFault(SourceFaultKind.UNKNOWN_TOPIC, f"no topic {name!r} has the id {position.topic_id.hex()}")
        if not 0 <= index < len(topic.partitions):
            return unavailable(f"topic {name!r} has partitions 0 to {len(topic.partitions) - 1}, not {index}")
        node_id, leader_epoch = topic.partitions[index]
        address = self._catalog.brokers.get(node_id)
        if address is None:
            return unavailable(self._failure if self._is_outdated else "the partition has no leader now")
        if leader_epoch < epoch_of(position):
            return other_leadership(leader_epoch, epoch_of(position))
        return PartitionLeader(node_id, address, leader_epoch)

    async def renew(self) -> None:
        """Read the metadata again, if it has changed. If nobody answers, it stays as it is."""
        try:
            async with asyncio.timeout(RENEWAL_TIMEOUT_MS / 1000):
                await self._renew()
            self._is_outdated = False
        except PenstockError as error:
            self._failure, self._is_outdated = with_next_step(error), True
        except TimeoutError:
            self._failure = f"the source has not told its metadata within {RENEWAL_TIMEOUT_MS} ms"

    def renew_soon(self, *, if_older_ms: int = 0) -> None:
        """Renew in the background, unless that is under way."""
        is_due = self._session.clock.monotonic_ms() >= self._renewed_ms + if_older_ms
        if is_due and not self._is_closed and (self._renewal is None or self._renewal.done()):
            self._renewal = asyncio.create_task(self._renew_later())

    async def close(self) -> None:
        """End the task."""
        self._is_closed = True
        await end_tasks([self._renewal] if self._renewal else [])

    async def _renew_later(self) -> None:
        clock = self._session.clock
        await clock.sleep_ms(max(0, self._renewed_ms + RENEWAL_PAUSE_MS - clock.monotonic_ms()))
        await self.renew()

    async def _renew(self) -> None:
        self._renewed_ms = self._session.clock.monotonic_ms()
        brief = await self._read((), CallRetryPolicy(RENEWAL_TIMEOUT_MS - BRIEF_ATTEMPT_MS // 2, BRIEF_ATTEMPT_MS))
        if brief.metadata_version != self._version:
            names = tuple(self._names)
            metadata = await self._read(names, CallRetryPolicy(RENEWAL_TIMEOUT_MS))
            if len(names) == len(self._names):
                self._version = metadata.metadata_version

    async def _read(self, names: Sequence[str] | None, policy: CallRetryPolicy) -> pb.ClusterMetadata:
        """Read these topics into the catalog, or all if `names` is None."""
        while True:  # again only if a newer answer has overtaken this one
            request = pb.GetMetadataRequest(min_metadata_version=self._catalog.version)
            if names is not None:
                request.topics.names.extend(names or [""])  # no topic has this name
            answer = await self._caller.call(lambda c: c.cluster.GetMetadata, request, pb.GetMetadataResponse, policy)
            if answer.metadata.metadata_version >= self._catalog.version:
                denied = set(self._catalog.denied)
                self._catalog.learn(answer.metadata, names)
                if not names:  # an answer to a request without names does not say which topics are denied
                    self._catalog.denied = denied.difference(self._catalog.topics)
                self._unasked.difference_update(self._catalog.topics if names is None else names)
                return answer.metadata

    def _controller_first(self) -> tuple[str, ...]:
        controller = self._catalog.brokers.get(-1 if self._catalog.controller is None else self._catalog.controller)
        others = self._session.metadata.addresses()
        return others if controller is None else tuple(dict.fromkeys((controller, *others)))
