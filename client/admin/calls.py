"""Sends those RPCs of `Admin` that any broker can answer, and tracks the highest metadata version in the responses.

A client "starts afresh" when its cluster was replaced or rolled back: it drops all that it knew of the former cluster.
"""

import contextlib
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial
from typing import Any

from penstock.client.checks import not_open
from penstock.client.errors import UnknownTopicError, access_denied
from penstock.client.network.callee import ClusterGoneError
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.metadata import user_of
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.network.session import ClientSession
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2

PAGE_SIZE = 1_000
TIMEOUT_MS = 30_000
"""The timeout of a call, unless the application sets another."""


class AdminCaller:
    """Makes the calls of an Admin. Its later reads see the changes that it made."""

    def __init__(self, timeout_ms: int) -> None:
        self.timeout_ms = timeout_ms
        self.session: ClientSession | None = None
        """None while the client is not open."""
        self.version = 0
        """The highest metadata version in an answer. Reads ask for at least this one."""

    def open(self, session: ClientSession) -> None:
        """Make the calls with this session, until `close`."""
        self.session = session
        session.connections.needs_each_node = False
        session.connections.cluster.on_gone.append(self._start_afresh)

    async def close(self) -> None:
        """Close the connections."""
        session = self.session
        if session is not None and not session.is_orphaned:
            session.check_loop("admin client")
        self.session = None
        if session is not None and not session.is_orphaned:
            await session.close()

    def open_session(self) -> ClientSession:
        """Return the session. Raises ClientClosedError unless it is open in the running event loop."""
        if self.session is None:
            raise not_open("Admin", is_async=True)
        self.session.check_loop("admin client")
        return self.session

    async def read[T](self, rpc: Callable[[BrokerConnection], Any], request: object, returns: type[T]) -> T:
        """Make a read-only call. It never shows an older state than an earlier read, whichever node answers."""
        return await self.call_any_cluster(rpc, request, returns, CallRetryPolicy(self.timeout_ms))

    async def change[T](
        self, rpc: Callable[[BrokerConnection], Any], request: object, returns: type[T], *, repeatable: bool
    ) -> T:
        """Make a call that changes the cluster. It fails if the client starts afresh meanwhile.

        The change was then meant for the former cluster. `repeatable` says that a retry after a lost answer is safe.
        """
        return await self._call(
            rpc, request, returns, CallRetryPolicy(self.timeout_ms, write=True, repeatable=repeatable)
        )

    async def call_any_cluster[T](
        self, rpc: Callable[[BrokerConnection], Any], request: Any, returns: type[T], policy: CallRetryPolicy
    ) -> T:
        """Make a call that destroys nothing. If the client starts afresh meanwhile, send it to the new cluster."""
        clock = self.open_session().clock
        deadline_ms = clock.monotonic_ms() + policy.timeout_ms
        try:
            return await self._call(rpc, request, returns, policy)
        except ClusterGoneError:
            if hasattr(request, "min_metadata_version"):
                request.min_metadata_version = 0
        left_ms = max(1, deadline_ms - clock.monotonic_ms())
        return await self._call(rpc, request, returns, replace(policy, timeout_ms=left_ms))

    async def topic_ids(self, topics: Iterable[str]) -> dict[str, bytes]:
        """Return the present ids of topics by name. A topic that was created again has a new one.

        Raises UnknownTopicError and AccessDeniedError.
        """
        names = list(dict.fromkeys(topics))
        if not names:
            return {}
        answer = await self._call(
            lambda c: c.cluster.GetMetadata,
            cluster_service_pb2.GetMetadataRequest(
                topics=cluster_service_pb2.TopicSelection(names=names), min_metadata_version=self.version
            ),
            cluster_service_pb2.GetMetadataResponse,
            CallRetryPolicy(self.timeout_ms),
        )
        for name in answer.metadata.denied_topics:
            user = await user_of(self.open_session().caller, self.timeout_ms)
            raise access_denied(user, "DESCRIBE", name)
        ids_by_name = {topic.name: topic.topic_id for topic in answer.metadata.topics}
        for name in names:
            if name not in ids_by_name:
                raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {name!r} does not exist", {"topic": name})
        return ids_by_name

    async def refresh_topics(self, topics: Iterable[str]) -> None:
        """Bring the session's cache up to date for these topics, with all changes that this client has made.

        An Admin watches no metadata. So each call that takes partitions or topic ids from the cache begins with this.
        """
        if names := tuple(topics):
            with contextlib.suppress(ClusterGoneError):  # the client has started afresh, with an empty cache
                await self.open_session().metadata.refresh_topics(names, self.version, self.timeout_ms)

    async def _call[T](
        self, rpc: Callable[[BrokerConnection], Any], request: object, returns: type[T], policy: CallRetryPolicy
    ) -> T:
        session = self.open_session()
        answer = await session.caller.call(
            lambda c: partial(_call_and_learn_addresses, session, c, rpc(c)), request, returns, policy
        )
        self.version = max(self.version, getattr(answer, "metadata_version", 0))
        return answer

    def _start_afresh(self, _: PenstockError) -> None:
        self.version = 0


async def _call_and_learn_addresses(
    session: ClientSession, connection: BrokerConnection, call: Any, request: object, **options: Any
) -> Any:
    """Make a call. After the first one, fetch the cluster's addresses, as a fallback for the bootstrap addresses."""
    answer = await call(request, **options)
    if not session.connections.cluster.addresses:
        with contextlib.suppress(PenstockError):  # the next call asks again
            await connection.greet()
    return answer
