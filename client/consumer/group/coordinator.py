"""A member's connection to its coordinator: finds that node, and keeps a stream to it open.

The stream is opened again after a break, also when the coordinator has moved. Owns the stream's task. After each write
it asks the core, the member's state machine (`GroupMemberCore`), for the next requests.
"""

import asyncio
import logging
from typing import Any, Protocol

import grpc

from penstock.client.consumer.group.member import GroupMemberCore
from penstock.client.errors import is_retriable, naming
from penstock.client.network.connection import BrokerConnection
from penstock.client.network.failures import error_of_call
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.network.session import ClientSession
from penstock.client.tasks import spawn
from penstock.protocol.backoff import Backoff
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.stream_status import StreamEndStatus
from penstock.v1 import group_service_pb2 as pb

NO_EPOCH = -1
_LOG = logging.getLogger("penstock.client")
FIND_TIMEOUT_MS = 5_000
END_TIMEOUT_S = 3.0
"""How long to wait until the coordinator ends a stream on which the member has left."""
_WAITED_FOR = frozenset({Reason.INSTANCE_IN_USE, Reason.GROUP_FULL})
"""Refusals that last until another member has gone, so the member waits them out."""


class CoordinatorFinder:
    """The address of a group's coordinator, looked up again after it has moved. Used from one event loop."""

    def __init__(self, session: ClientSession, group: str) -> None:
        self.known: str | None = None
        """The coordinator's address, or None if it is not known."""
        self._session = session
        self._group = group
        self._leader_epoch = NO_EPOCH

    async def address(self, timeout_ms: float) -> str:
        """Return the coordinator's address. If it is not known, ask any broker. Raises PenstockError."""
        catalog = self._session.metadata.catalog
        if self.known is None:
            request = pb.FindCoordinatorRequest(group_id=self._group)
            policy = CallRetryPolicy(max(1, int(timeout_ms)), attempt_timeout_ms=3_000)
            answer = await self._session.caller.call(_find, request, pb.FindCoordinatorResponse, policy)
            if not catalog.brokers:  # no metadata has arrived yet
                await self._session.metadata.refresh(policy.timeout_ms)
            catalog.check_own_addresses()  # before joining, as leaving would cause a second rebalance
            named_address = catalog.address_of(answer.node_id, answer.host, answer.port)
            if answer.leader_epoch >= self._leader_epoch:
                self._leader_epoch, self.known = answer.leader_epoch, named_address
            elif self.known is None:
                text = f"a broker whose metadata is out of date names {named_address} as the coordinator of"
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"{text} group {self._group!r}")
        return self.known

    def failed(self, address: str, error: PenstockError | None) -> None:
        """Note that a call or a stream to `address` has failed. `error` is None if the connection broke."""
        if error is not None and error.reason is Reason.NOT_COORDINATOR:
            self._learn(error)
        elif (error is None or error.reason is not Reason.COORDINATOR_LOADING) and self.known == address:
            self.known = None

    def forget(self) -> None:
        """Forget the coordinator, because its cluster is gone. The next cluster's epochs begin anew."""
        self.known, self._leader_epoch = None, NO_EPOCH

    def _learn(self, error: PenstockError) -> None:
        self.known = None
        names = ("coordinator", "host", "port", "leader_epoch")
        node_id, host, port, epoch = (error.metadata.get(name, "") for name in names)
        if node_id.isdecimal() and host and port and epoch.isdecimal() and int(epoch) >= self._leader_epoch:
            self._leader_epoch = int(epoch)
            self.known = self._session.metadata.catalog.address_of(int(node_id), host, port)


def _find(connection: BrokerConnection) -> object:
    return connection.groups.FindCoordinator


class GroupJoinStreamOwner(Protocol):
    """The group reader, as far as the stream needs it."""

    def now_ms(self) -> int:
        """Return the monotonic time."""

    def changed(self) -> None:
        """Note that the core's state has changed."""

    async def before_join(self) -> None:
        """Prepare a new membership. Raises PenstockError if it cannot begin yet."""


class GroupJoinStream:
    """The stream on which a member joins, sends heartbeats and gets its assignments. Used from one event loop."""

    def __init__(
        self,
        core: GroupMemberCore,
        coordinator: CoordinatorFinder,
        session: ClientSession,
        dependencies: GroupJoinStreamOwner,
    ) -> None:
        self.address = ""
        """Address of the coordinator at the other end of the present stream, or of the last one."""
        self._core = core
        self._coordinator = coordinator
        self._session = session
        self._dependencies = dependencies
        self._wake = asyncio.Event()
        self._waits_for: Reason | None = None
        """The refusal whose end the member is waiting for. It has been logged already."""
        self._idle = asyncio.Event()
        self._idle.set()

    def poke(self) -> None:
        """Wake the stream's task, to check whether the core has requests to send, or wants another stream."""
        self._wake.set()

    async def idle(self) -> None:
        """Wait until no stream is open."""
        await self._idle.wait()

    async def run(self) -> None:
        """Serve until cancelled."""
        backoff = Backoff(self._session.rng)
        while True:
            while not self._core.wants_stream:
                self._wake.clear()
                await self._wake.wait()
            if await self._once():
                backoff.reset()
            await self._session.clock.sleep_ms(backoff.next_ms())

    async def _once(self) -> bool:
        """Open a stream and serve it to its end. Return whether the coordinator has answered on it."""
        self._idle.clear()
        address, was_answered, error = "", False, None
        try:
            if self._core.generation == 0:
                await self._dependencies.before_join()
            address = await self._coordinator.address(FIND_TIMEOUT_MS)
            connection = await self._session.connections.ready(address)
            self.address = address
            was_answered, error = await self._serve(connection.groups.Join())
        except PenstockError as raised:
            error = naming("READ", raised)
        except asyncio.CancelledError:
            self._core.ended(None, self._dependencies.now_ms())  # `run` may be called again, for closing
            raise
        finally:
            self._idle.set()
        self._coordinator.failed(address, error)
        member_id = self._core.member_id
        self._core.ended(error, self._dependencies.now_ms())
        if error is not None:
            _LOG.log(self._level(error), "member %s of group %s: %s", member_id, self._core.config.group, error)
            if error.reason in _WAITED_FOR:
                self._waits_for = error.reason
        if was_answered:
            self._waits_for = None
        self._dependencies.changed()
        return was_answered

    def _level(self, error: PenstockError) -> int:
        """Choose a level for the log. A refusal that may last for long is a warning only the first time."""
        if not self._core.wants_stream:  # the next poll raises it
            return logging.DEBUG
        is_new_refusal = error.reason in _WAITED_FOR and error.reason is not self._waits_for
        return logging.WARNING if is_new_refusal or not is_retriable(error) else logging.DEBUG

    async def _serve(self, call: Any) -> tuple[bool, PenstockError | None]:
        """Write and read until one of the two ends, or another stream is wanted."""
        start = self._core.open(self._dependencies.now_ms())
        reading = spawn(self._read(call))
        writing = spawn(self._write(call, start))
        try:
            await asyncio.wait((reading, writing), return_when=asyncio.FIRST_COMPLETED)
            if not self._core.wants_new_stream:  # if a write failed, the read has the cause; or the member has left
                await asyncio.wait((reading,), timeout=END_TIMEOUT_S)
        finally:
            for task in (reading, writing):
                task.cancel()
            call.cancel()
            results = await asyncio.gather(reading, writing, return_exceptions=True)
        was_answered, error = False, None
        if isinstance(results[0], tuple):
            was_answered, error = results[0]
        for result in results:
            expected = (grpc.aio.AioRpcError, asyncio.CancelledError, asyncio.InvalidStateError)
            if isinstance(result, BaseException) and not isinstance(result, expected):
                raise result
        return was_answered, error

    async def _read(self, call: Any) -> tuple[bool, PenstockError | None]:
        was_answered, status = False, StreamEndStatus(call)
        try:
            async for response in call:
                was_answered = True
                self._core.received(response, self._dependencies.now_ms())
                self._dependencies.changed()
        except grpc.aio.AioRpcError as failure:
            error = error_of_call(await status.of(failure), write=False)
            has_expired = (
                was_answered and error.reason is Reason.UNAUTHENTICATED
            )  # the next stream may have a newer token
            return was_answered, None if has_expired else error
        return was_answered, None

    async def _write(self, call: Any, start: pb.JoinRequest) -> None:
        """Write the core's requests, until there will be no more on this stream."""
        await call.write(start)
        while not self._core.wants_new_stream:
            self._wake.clear()
            requests = self._core.take_requests()
            for request in requests:
                await call.write(request)
            has_left = any(request.HasField("leave") for request in requests)
            if requests and not has_left and not self._core.wants_stream:
                continue  # the member has ended during a write, and its leave request may still be queued
            if has_left or not self._core.wants_stream:
                await call.done_writing()  # also if the core wants the next stream already
                return
            await self._wake.wait()
