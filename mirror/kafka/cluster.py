"""Keeps the metadata of the Kafka cluster that a mirror reads, and refreshes it from whichever brokers answer."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Collection, Iterable, Iterator, Sequence

from penstock.client.records import TopicPartition
from penstock.client.tasks import cancelled_afterwards, end_tasks
from penstock.mirror.errors import MirrorError, OtherClusterError, SourceUnavailableError
from penstock.mirror.kafka.brokers import Brokers
from penstock.mirror.kafka.messages import METADATA, Api, Fields, Response
from penstock.mirror.kafka.metadata import ClusterMetadata, PartitionLeader, TopicMetadata, merged, metadata_of
from penstock.mirror.kafka.settings import ConnectionSettings
from penstock.protocol.address import Address

CALL_TIMEOUT_S = 30.0
METADATA_TIMEOUT_S = 15.0
PATIENCE_S = 0.5
"""After this long without an answer, one more broker is asked for metadata."""
RENEWAL_PAUSE_S = 0.2
"""The pause between two renewals of the metadata in the background."""
MAX_SHOWN_FAILURES = 3


class Cluster:
    """The brokers, and the leaders of the topics that the mirror has asked about."""

    def __init__(self, settings: ConnectionSettings) -> None:
        self.brokers = Brokers(settings)
        self.is_secured = settings.sasl is not None or settings.tls is not None
        self.addresses: dict[int, Address] = {}
        self.topics: dict[str, TopicMetadata] = {}
        self.is_empty = False  # the brokers have reported no topics for long enough to believe it
        self._bootstrap = settings.bootstrap
        self._responsive: list[Address] = []
        """The brokers that gave the latest metadata, the fastest first."""
        self._renewal: asyncio.Task[None] | None = None
        self._next_renewal_s = 0.0
        self._is_closed = False

    def leader(self, partition: TopicPartition) -> PartitionLeader | None:
        """Return the leader, if its address is known."""
        topic = self.topics.get(partition.topic)
        leader = None if topic is None else topic.leaders.get(partition.partition)
        return leader if leader is not None and leader.node_id in self.addresses else None

    async def call_any(self, api: Api, fields: Fields) -> Response:
        """Send a request to a broker that gave the latest metadata."""
        return await self.brokers.call(self.any_address, api, fields)

    @property
    def any_address(self) -> Address:
        """The address of a broker that gave the latest metadata."""
        return self._responsive[0]

    async def metadata(self, names: Collection[str] | None) -> ClusterMetadata:
        """Return fresh metadata of these topics, or of all, and learn the brokers from it."""
        fields = metadata_request(names)
        answers = await self._ask_brokers(fields, self._candidates(), 2 if len(self.addresses) > 1 else 1)
        metadata = merged(answers, self.topics)
        self.addresses = dict(metadata.brokers)
        self._responsive = sorted(answers, key=lambda address: address not in self.addresses.values())
        self.brokers.keep_only({*self.addresses.values(), *self._bootstrap, *answers})
        return metadata

    async def renew(self, names: Collection[str]) -> None:
        """Learn the present leaders of these topics, and keep them."""
        metadata = await self.metadata(names)
        self.topics.update(metadata.topics)

    def renew_soon(self, name: str) -> asyncio.Task[None] | None:
        """Renew the leaders of this topic and of all known ones in the background. Return the task that does so."""
        self.topics.setdefault(name, TopicMetadata(0))
        if not self._is_closed and (self._renewal is None or self._renewal.done()):
            self._renewal = asyncio.create_task(self._renew_all())
        return self._renewal

    async def _renew_all(self) -> None:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(max(0.0, self._next_renewal_s - loop.time()))
        with contextlib.suppress(MirrorError):  # the reads keep failing, and report the cause
            await self.renew(list(self.topics))
        self._next_renewal_s = loop.time() + RENEWAL_PAUSE_S

    def _candidates(self) -> list[Address]:
        """Return the addresses to ask. The bootstrap addresses come last, for when all brokers have moved."""
        known = list(self.addresses.values())
        return list(dict.fromkeys([*(one for one in self._responsive if one in known), *known, *self._bootstrap]))

    async def _ask_brokers(self, fields: Fields, waiting: list[Address], wanted: int) -> dict[Address, ClusterMetadata]:
        """Return `wanted` answers, because one may be outdated; or fewer, if the others take too long."""
        loop = asyncio.get_running_loop()
        answers: dict[Address, ClusterMetadata] = {}
        failures: list[MirrorError] = []
        in_flight: set[asyncio.Task[None]] = set()

        async def ask(address: Address) -> None:
            try:
                answers[address] = await self.metadata_at(address, fields)
            except MirrorError as error:
                failures.append(error)

        deadline_s, parallelism = loop.time() + METADATA_TIMEOUT_S, wanted
        with cancelled_afterwards():
            try:
                while len(answers) < wanted and (waiting or in_flight) and loop.time() < deadline_s:
                    while waiting and len(in_flight) + len(answers) < parallelism:
                        in_flight.add(asyncio.create_task(ask(waiting.pop(0))))
                    done, in_flight = await asyncio.wait(
                        in_flight, timeout=PATIENCE_S, return_when=asyncio.FIRST_COMPLETED
                    )
                    for task in done:
                        task.result()
                    parallelism += not done
                    if answers and not done:
                        deadline_s = min(deadline_s, loop.time() + (PATIENCE_S if waiting else 0))
            finally:
                await end_tasks(in_flight)
        if not answers:
            raise _failure(failures, is_silent=bool(in_flight))
        return answers

    async def metadata_at(self, address: Address, fields: Fields) -> ClusterMetadata:
        """Return the metadata as one broker reports it."""
        response = await self.brokers.call(address, METADATA, fields)
        self.brokers.login.check_cluster(address, response.cluster_id)
        metadata = metadata_of(response)
        if not metadata.brokers:
            raise SourceUnavailableError(f"{address}: it knows no brokers yet")
        return metadata

    async def close(self) -> None:
        """Close the connections, and end the renewal."""
        self._is_closed = True
        self.brokers.close()
        with cancelled_afterwards():
            await end_tasks([] if self._renewal is None else [self._renewal])
        await asyncio.sleep(0)  # the loop closes the sockets


def metadata_request(names: Collection[str] | None) -> Fields:
    """Return a request that creates no topic."""
    return {"topics": None if names is None else [{"name": name} for name in names], "allow_auto_topic_creation": False}


def _failure(failures: Sequence[MirrorError], *, is_silent: bool) -> MirrorError:
    refusals = [one for one in failures if not isinstance(one, SourceUnavailableError)]
    causes = "; ".join(str(one) for one in (refusals or failures)[:MAX_SHOWN_FAILURES])
    if refusals and not is_silent:
        kind = OtherClusterError if all(isinstance(one, OtherClusterError) for one in refusals) else MirrorError
        return kind(f"the mirror cannot use the source: {causes}")
    return SourceUnavailableError(f"no broker of the source answers: {causes or f'waited {METADATA_TIMEOUT_S:g} s'}")


@contextlib.asynccontextmanager
async def time_limit(seconds: float = CALL_TIMEOUT_S) -> AsyncIterator[None]:
    """Raise SourceUnavailableError if the block takes longer."""
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise SourceUnavailableError(f"the source did not answer within {seconds:g} s") from None


async def together[T](calls: Iterable[Awaitable[T]]) -> list[T]:
    """Run calls at the same time. The first failure ends the others, and is raised."""
    tasks = [asyncio.ensure_future(call) for call in calls]
    with cancelled_afterwards():
        try:
            return await asyncio.gather(*tasks)
        finally:
            await end_tasks(tasks)  # type: ignore[arg-type]  # their results do not matter to it


def chunks[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Yield the items in parts for one request each."""
    return (items[begin : begin + size] for begin in range(0, len(items), size))
