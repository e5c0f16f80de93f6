"""Keeps a client's metadata up to date, by a WatchMetadata stream to one broker, and by refreshes when it seems stale.

Owns two tasks, which `close` ends. Listeners are called on the event loop after each change.
"""

import asyncio
import contextlib
import logging
import random
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

import grpc

from penstock.client.clock import Clock
from penstock.client.errors import AccessDeniedError, UnavailableError, UnknownTopicError, access_denied
from penstock.client.network.advertised import SHARED_ADDRESS
from penstock.client.network.catalog import CachedTopicMetadata, MetadataCatalog
from penstock.client.network.connection import BrokerConnection, BrokerConnectionPool
from penstock.client.network.retry import CallRetryPolicy, RetryingCaller
from penstock.client.tasks import TaskRestarter, end_tasks, spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import access_service_pb2
from penstock.v1 import cluster_service_pb2 as pb

REFRESH_INTERVAL_MS = 10_000
"""The longest time between two refreshes. The watch may hang on a broker that is cut off from the cluster."""
REFRESH_TIMEOUT_MS = 3_000
ABSENT_CONFIRMATIONS = 3
"""How often brokers are asked before a topic counts as unknown. A broker may not know a new topic yet. So from the
second time on, the controller is asked first: it knows each topic whose creation was confirmed."""
_LOG = logging.getLogger("penstock.client")


async def user_of(caller: RetryingCaller, timeout_ms: int) -> str:
    """Return the user name under which the cluster knows the client. Raises PenstockError."""
    request, policy = access_service_pb2.GetIdentityRequest(), CallRetryPolicy(timeout_ms)
    return (await caller.call(_identity, request, access_service_pb2.GetIdentityResponse, policy)).user


def _identity(connection: BrokerConnection) -> object:
    return connection.access.GetIdentity


def _get_metadata(connection: BrokerConnection) -> object:
    return connection.cluster.GetMetadata


class MetadataUpdater:
    """The watch and the refreshes that keep the catalog up to date. Used from one event loop."""

    def __init__(
        self, bootstrap: Sequence[str], connections: BrokerConnectionPool, clock: Clock, rng: random.Random
    ) -> None:
        self.catalog = MetadataCatalog(connections.cluster.address_of)
        self.listeners: list[Callable[[], None]] = []
        self.operation = "DESCRIBE"
        """The operation that the client does on topics. Errors name it, so that one new ACL is enough."""
        self.refresh_interval_ms = REFRESH_INTERVAL_MS
        """How often the metadata is refreshed although the watch is silent and nothing has failed."""
        self._user = ""
        """The client's user name. It is fetched when access to a topic is denied."""
        self.refusal: PenstockError | None = None
        """The error with which the cluster refuses this client, if it has refused at least two refreshes in a row."""
        self._bootstrap = tuple(bootstrap)
        self._connections = connections
        self._clock = clock
        self._rng = rng
        self._caller = RetryingCaller(connections, self._informants, clock, rng)
        self._controller_caller = RetryingCaller(connections, self._controller_first, clock, rng)
        self._wanted: dict[str, None] = {}
        """The names of the topics to keep up to date, as an ordered set."""
        self._stale = asyncio.Event()
        self._watch_call: Any = None
        """The running WatchMetadata call. Cancelling it makes `_watch` start another, with the present `_wanted`."""
        self._tasks: list[asyncio.Task[None]] = []
        self._turn = rng.randrange(1 << 16)  # rotates the order of `addresses`
        connections.cluster.on_gone.append(self._start_afresh)

    def start(self, restarts: TaskRestarter) -> None:
        """Start to watch."""
        for work in (self._watch, self._refresh_when_stale):
            self._run(work, restarts)

    def _run(self, work: Callable[[], Coroutine[Any, Any, None]], restarts: TaskRestarter) -> None:
        self._tasks = [*(task for task in self._tasks if not task.done()), spawn(work())]
        restarts.watch(self._tasks[-1], partial(self._run, work, restarts))

    async def close(self) -> None:
        """End the tasks."""
        await end_tasks(self._tasks)
        self._tasks = []

    def addresses(self) -> tuple[str, ...]:
        """Return the brokers to ask: the live ones, then the bootstrap addresses. Each call begins with another one.

        If another cluster has answered in place of ours, the addresses that ClusterIdentityGuard knows are added. An
        admin client needs these to find its cluster, since its catalog lists no brokers.
        Addresses that have never worked come last: the client may reach only a load balancer.
        """
        self._turn += 1
        known = self.catalog.live
        start = self._turn % len(known) if known else 0
        boot = self._turn % len(self._bootstrap)
        usual = (*known[start:], *known[:start], *self._bootstrap[boot:], *self._bootstrap[:boot])
        cluster = self._connections.cluster
        every = dict.fromkeys((*usual, *(cluster.addresses if cluster.is_missed else ())))
        return tuple(sorted(every, key=self._connections.is_out_of_reach))

    def _informants(self) -> tuple[str, ...]:
        """Return the brokers to ask for metadata.

        If half or more are listed as fenced, the "live" ones may be a minority that is cut off and has stale data. So
        a random one of all brokers is asked first.
        """
        usual, every = self.addresses(), tuple(self.catalog.brokers.values())
        if 2 * len(self.catalog.live) > len(every) or not every:
            return usual
        return tuple(dict.fromkeys((self._rng.choice(every), *usual)))

    def _start_afresh(self, _: PenstockError) -> None:
        """Forget the former cluster. Listeners are called when the next cluster's metadata arrives."""
        self.catalog.clear()
        self._user, self.refusal = "", None
        self.refresh_soon()
        if self._watch_call is not None:
            self._watch_call.cancel()

    def _controller_first(self) -> tuple[str, ...]:
        """Return `addresses()`, with the controller's address first if it is known."""
        controller = self.catalog.brokers.get(-1 if self.catalog.controller is None else self.catalog.controller)
        others = self.addresses()
        return others if controller is None else tuple(dict.fromkeys((controller, *others)))

    def refresh_soon(self) -> None:
        """Request a refresh in the background. Several requests lead to one refresh."""
        self._stale.set()

    def learn_leader(self, topic_id: bytes, partition: int, hint: Mapping[str, str]) -> None:
        """Apply the leader hint in a NOT_LEADER error. If it says nothing new, refresh."""
        if self.catalog.learn_leader(topic_id, partition, hint):
            self._notify()
        else:
            self.refresh_soon()

    def want(self, names: Iterable[str]) -> None:
        """Keep these topics up to date from now on. So one refresh serves the next calls of `topic` for all of them."""
        new_names = [name for name in names if name not in self._wanted]
        self._wanted |= dict.fromkeys(new_names)
        if new_names and self._watch_call is not None:
            self._watch_call.cancel()

    async def topic(self, name: str, timeout_ms: int) -> CachedTopicMetadata:
        """Return a topic and keep it up to date from now on. Raises UnknownTopicError and AccessDeniedError."""
        is_new = name not in self._wanted
        if is_new:
            self._wanted[name] = None
            if self._watch_call is not None:
                self._watch_call.cancel()
        deadline = self._clock.monotonic_ms() + timeout_ms
        backoff = Backoff(self._rng)
        for attempt in range(ABSENT_CONFIRMATIONS):
            known = self.catalog.topics.get(name)
            if known is not None:
                return known
            await self.refresh(max(1, deadline - self._clock.monotonic_ms()), at_controller=attempt > 0)
            if attempt and name in self.catalog.denied:  # the controller also knows every confirmed ACL
                break
            if name not in self.catalog.topics:
                await self._clock.sleep_ms(backoff.next_ms())
        known = self.catalog.topics.get(name)
        if known is None:
            if is_new or name not in self.catalog.denied:  # a revoked permission may be granted again
                self._wanted.pop(name, None)
            raise self.missing(name, "does not exist")
        return known

    def denial(self, name: str) -> AccessDeniedError | None:
        """Return the error of a topic that the user may not see, or None if no denial is known."""
        return access_denied(self._user, self.operation, name) if name in self.catalog.denied else None

    def missing(self, name: str, why: str = "was deleted") -> PenstockError:
        """Make the error of a topic that is not in the metadata."""
        return self.denial(name) or UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {name!r} {why}", {"topic": name})

    async def newest_topic(self, name: str, timeout_ms: int) -> CachedTopicMetadata:
        """Return a topic as the controller knows it. Use it when another broker lacks the topic or a partition.

        Keeps it up to date from now on. Raises UnknownTopicError.
        """
        self.want([name])
        if self.catalog.controller is None:
            await self.refresh(timeout_ms)
        await self.refresh(timeout_ms, at_controller=True)
        return await self.topic(name, timeout_ms)

    async def refresh(self, timeout_ms: int, *, at_controller: bool = False) -> None:
        """Fetch the metadata of the topics in use. With `at_controller`, the controller is asked first."""
        await self._fetch(tuple(self._wanted), self.catalog.version, timeout_ms, at_controller=at_controller)

    async def refresh_topics(self, names: Sequence[str], min_version: int, timeout_ms: int) -> None:
        """Fetch the metadata of only these topics, at this version or a later one."""
        deadline = self._clock.monotonic_ms() + timeout_ms
        while True:
            left_ms = deadline - self._clock.monotonic_ms()
            version = await self._fetch(names, max(min_version, self.catalog.version), left_ms)
            if version >= self.catalog.version:  # otherwise a newer answer came first, perhaps for other topics
                return

    async def _fetch(
        self, names: Sequence[str], min_version: int, timeout_ms: int, *, at_controller: bool = False
    ) -> int:
        """Fetch and store the metadata of these topics. Return its version."""
        request = pb.GetMetadataRequest(topics=pb.TopicSelection(names=names), min_metadata_version=min_version)
        policy = CallRetryPolicy(timeout_ms, attempt_timeout_ms=REFRESH_TIMEOUT_MS)
        caller = self._controller_caller if at_controller else self._caller
        answer = await caller.call(_get_metadata, request, pb.GetMetadataResponse, policy)
        await self._learn(answer.metadata, names)
        return answer.metadata.metadata_version

    async def _learn(self, metadata: pb.ClusterMetadata, names: Sequence[str]) -> None:
        if metadata.denied_topics and not self._user:
            with contextlib.suppress(PenstockError):
                self._user = await user_of(self._caller, REFRESH_TIMEOUT_MS)
        cluster = self._connections.cluster
        cluster.note_rollback(cluster.fresh_starts, is_proved=self.catalog.is_contradicted_by(metadata))
        shared = self.catalog.shared_addresses()
        if self.catalog.learn(metadata, names):
            if self._connections.needs_each_node and self.catalog.one_address_error() is None:
                for address in sorted(self.catalog.shared_addresses() - shared):
                    _LOG.warning(SHARED_ADDRESS, address)
            self._notify()

    def _notify(self) -> None:
        for listener in self.listeners:
            listener()

    async def _refresh_when_stale(self) -> None:
        backoff = Backoff(self._rng)
        last_refusal: PenstockError | None = None
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self.refresh_interval_ms / 1000):
                    await self._stale.wait()
            was_requested = self._stale.is_set()
            self._stale.clear()
            previous_refusal, last_refusal = last_refusal, await self._refusal_of_refresh()
            # A single refusal does not count: it may be due to a token that was just replaced.
            self.refusal = last_refusal if previous_refusal is not None else None
            if was_requested:
                await self._clock.sleep_ms(backoff.next_ms())
            else:
                backoff.reset()

    async def _refusal_of_refresh(self) -> PenstockError | None:
        """Refresh. Return the error if the cluster refuses this client, and trying again does not help.

        After any other error the metadata is as outdated as before, so another refresh follows soon.
        """
        try:
            await self.refresh(REFRESH_TIMEOUT_MS)
        except PenstockError as error:
            if error.outcome is Outcome.DEFINITE:
                return error
            self._stale.set()
        return None

    async def _watch(self) -> None:
        backoff = Backoff(self._rng)
        while True:
            for address in self.addresses():
                with contextlib.suppress(UnavailableError, grpc.aio.AioRpcError):
                    if await self._watch_at(address, backoff):
                        break
            else:
                await self._clock.sleep_ms(backoff.next_ms())

    async def _watch_at(self, address: str, backoff: Backoff) -> bool:
        """Watch at one broker. Return True when the call was cancelled to watch other topics."""
        connection = await self._connections.ready(address)
        names = tuple(self._wanted) or ("",)  # no topic has this name, so the answer has only brokers
        selection = pb.TopicSelection(names=names)
        call: Any = connection.cluster.WatchMetadata(
            pb.WatchMetadataRequest(topics=selection, min_metadata_version=self.catalog.version)
        )
        self._watch_call = call
        try:
            async for answer in call:
                connection.addressed.check_cluster(answer.metadata)
                backoff.reset()
                await self._learn(answer.metadata, names)
        except asyncio.CancelledError:
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise
            return True  # `topic` or `want` has cancelled the call, not the task
        finally:
            call.cancel()
            self._watch_call = None
        return False
