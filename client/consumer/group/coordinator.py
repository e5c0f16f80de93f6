"""Finds the coordinator of a group, also after it has moved."""

import logging

from penstock.client.network.connection import Connection
from penstock.client.network.retry import CallPolicy
from penstock.client.network.session import ClientSession
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb

NO_EPOCH = -1
_LOG = logging.getLogger("penstock.client")


class Coordinator:
    """See the module. Used from one event loop."""

    def __init__(self, session: ClientSession, group: str) -> None:
        self.known: str | None = None
        """Its address, or None if it is not known."""
        self._session = session
        self._group = group
        self._leader_epoch = NO_EPOCH

    async def address(self, timeout_ms: float) -> str:
        """Return its address. If it is not known, ask any broker. Raises PenstockError."""
        if self.known is None:
            request = pb.FindCoordinatorRequest(group_id=self._group)
            policy = CallPolicy(max(1, int(timeout_ms)), attempt_timeout_ms=3_000)
            answer = await self._session.caller.call(_find, request, pb.FindCoordinatorResponse, policy)
            if answer.leader_epoch >= self._leader_epoch:
                self._leader_epoch = answer.leader_epoch
                self.known = f"{answer.host}:{answer.port}"
            elif self.known is None:
                text = f"a broker whose metadata is out of date names {answer.host}:{answer.port} as the coordinator of"
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, f"{text} group {self._group!r}")
        return self.known

    def failed(self, address: str, error: PenstockError | None) -> None:
        """Note that a call or a stream to `address` has failed. `error` is None if the connection broke."""
        if error is not None and error.reason is Reason.NOT_COORDINATOR:
            self._learn(error)
        elif (error is None or error.reason is not Reason.COORDINATOR_LOADING) and self.known == address:
            self.known = None

    def forget(self) -> None:
        """Note that its cluster is gone. The epochs of the next one begin anew."""
        self.known, self._leader_epoch = None, NO_EPOCH

    def _learn(self, error: PenstockError) -> None:
        self.known = None
        host, port, epoch = (error.metadata.get(name, "") for name in ("host", "port", "leader_epoch"))
        if host and port and epoch.isdecimal() and int(epoch) >= self._leader_epoch:
            self._leader_epoch = int(epoch)
            self.known = f"{host}:{port}"


def _find(connection: Connection) -> object:
    return connection.groups.FindCoordinator
