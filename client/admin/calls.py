"""The base of the admin client: its session, and calls that any broker answers."""

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Self, TypeVar

import grpc

from penstock.client.checks import not_open
from penstock.client.errors import UnknownTopicError, access_denied
from penstock.client.network.addressee import ClusterGoneError
from penstock.client.network.connection import Connection, parse_bootstrap
from penstock.client.network.dependencies import ClientDependencies
from penstock.client.network.metadata import user_of
from penstock.client.network.retry import CallPolicy
from penstock.client.network.session import ClientSession
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import cluster_service_pb2

PAGE_SIZE = 1_000
TIMEOUT_MS = 30_000
"""For a call, unless the application gives another timeout."""
T = TypeVar("T")


class AdminCalls:
    """Later reads of the same instance see the changes that it made."""

    def __init__(
        self,
        bootstrap: str | Sequence[str],
        *,
        timeout_ms: int | None = None,
        credentials: grpc.ChannelCredentials | None = None,
        address_map: Mapping[str, str] | None = None,
    ) -> None:
        self._bootstrap = parse_bootstrap(bootstrap)
        self._timeout_ms = TIMEOUT_MS if timeout_ms is None else timeout_ms
        self.waits_for_start = timeout_ms is not None
        """Calls wait for a cluster that refuses connections, also where it was never reached."""
        self._credentials = credentials
        self._address_map = address_map
        self._dependencies = ClientDependencies()
        self._session: ClientSession | None = None
        self._version = 0

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def open(self) -> None:
        """Start. This needs no broker."""
        self._session = ClientSession(
            self._bootstrap,
            self._credentials,
            self._dependencies,
            self._address_map,
            waits_for_start=self.waits_for_start,
        )
        self._session.connections.cluster.on_gone.append(self._start_afresh)

    async def close(self) -> None:
        """Close the connections."""
        session, self._session = self._session, None
        if session is not None:
            await session.close()

    async def _read(self, rpc: Callable[[Connection], Any], request: object, returns: type[T]) -> T:
        """Make a read. It never shows an older state than an earlier read, whichever node answers."""
        return await self._call_any_cluster(rpc, request, returns, CallPolicy(self._timeout_ms))

    async def _change(
        self, rpc: Callable[[Connection], Any], request: object, returns: type[T], *, repeatable: bool
    ) -> T:
        """Make a change. It fails if the client starts afresh meanwhile: it was meant for the former cluster."""
        return await self._call(rpc, request, returns, CallPolicy(self._timeout_ms, write=True, repeatable=repeatable))

    async def _call_any_cluster(
        self, rpc: Callable[[Connection], Any], request: Any, returns: type[T], policy: CallPolicy
    ) -> T:
        """Make a call that destroys nothing. If the client starts afresh meanwhile, it goes to the next cluster."""
        clock = self._open_session().clock
        deadline_ms = clock.monotonic_ms() + policy.timeout_ms
        try:
            return await self._call(rpc, request, returns, policy)
        except ClusterGoneError:
            if hasattr(request, "min_metadata_version"):
                request.min_metadata_version = 0
        left_ms = max(1, deadline_ms - clock.monotonic_ms())
        return await self._call(rpc, request, returns, replace(policy, timeout_ms=left_ms))

    async def _call(self, rpc: Callable[[Connection], Any], request: object, returns: type[T], policy: CallPolicy) -> T:
        session = self._open_session()
        answer = await session.caller.call(lambda c: partial(_greeting, session, c, rpc(c)), request, returns, policy)
        self._version = max(self._version, getattr(answer, "metadata_version", 0))
        return answer

    def _start_afresh(self, _: PenstockError) -> None:
        self._version = 0

    async def _topic_ids(self, topics: Iterable[str]) -> dict[str, bytes]:
        """Return the present ids of topics by name. A topic that was created again has a new one.

        Raises UnknownTopicError and AccessDeniedError.
        """
        names = list(dict.fromkeys(topics))
        if not names:
            return {}
        answer = await self._call(
            lambda c: c.cluster.GetMetadata,
            cluster_service_pb2.GetMetadataRequest(
                topics=cluster_service_pb2.TopicSelection(names=names), min_metadata_version=self._version
            ),
            cluster_service_pb2.GetMetadataResponse,
            CallPolicy(self._timeout_ms),
        )
        for name in answer.metadata.denied_topics:
            user = await user_of(self._open_session().caller, self._timeout_ms)
            raise access_denied(user, "DESCRIBE", name)
        found = {topic.name: topic.topic_id for topic in answer.metadata.topics}
        for name in names:
            if name not in found:
                raise UnknownTopicError(Reason.UNKNOWN_TOPIC, f"topic {name!r} does not exist", {"topic": name})
        return found

    def _open_session(self) -> ClientSession:
        if self._session is None:
            raise not_open("Admin", is_async=True)
        return self._session


async def _greeting(session: ClientSession, connection: Connection, call: Any, request: object, **options: Any) -> Any:
    """Make a call. After the first, ask that node for its cluster's addresses, to look there if bootstrap misleads."""
    answer = await call(request, **options)
    if not session.connections.cluster.addresses:
        with contextlib.suppress(PenstockError):  # the next call asks again
            await connection.greet()
    return answer
