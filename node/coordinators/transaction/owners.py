"""Checks that a caller may use a producer id. Ids are consecutive, so a user could guess one and disturb its owner.

A producer id belongs to one transactional id for ever, so its coordinator is asked only once. The answer that no
transactional id has it may change, so that answer expires after a while. Loop thread only.
"""

from collections.abc import Awaitable, Callable

from penstock.node.guard.access.authorizer import CallerPermissions, denied
from penstock.node.guard.access.decisions import RequiredPermission
from penstock.node.process.clock import loop_s
from penstock.protocol.batch import BatchHeader
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1.access_service_pb2 import OPERATION_WRITE, RESOURCE_TYPE_TRANSACTIONAL_ID

NOBODY = ""
"""No transactional id has the producer id: an idempotent producer uses it, or nobody does."""
NOBODY_S = 600.0
"""How long the answer NOBODY is cached for batches outside of transactions."""
NOBODY_YET_S = 1.0
"""How long the answer NOBODY is cached for transactional batches, whose id may be new."""
MAX_KNOWN = 100_000
"""The maximum number of cached producer ids. Above it, the cache is cleared."""

type Ask = Callable[[int], Awaitable[str]]


class UnknownProducerIdOwnerError(Exception):
    """The owner of a producer id is not cached: `learn` must be called first. Nothing has been done."""

    def __init__(self, header: BatchHeader) -> None:
        super().__init__(header.producer_id)
        self.header = header


class ProducerIdOwnerCache:
    """The transactional id of each producer id, cached for the checks of ACLs.

    `ask` returns the transactional id that has a producer id, or NOBODY. Raises PenstockError.
    """

    def __init__(self, ask: Ask) -> None:
        self._ask = ask
        self._known: dict[int, tuple[str, float]] = {}
        """The owner of each producer id, with the time of the answer."""

    def knows(self, producer_id: int, *, transactional: bool) -> bool:
        """Whether a batch of this producer can be checked now."""
        if producer_id < 0:
            return True
        cached = self._known.get(producer_id)
        if cached is None:
            return False
        owner, answered_s = cached
        return owner != NOBODY or loop_s() < answered_s + (NOBODY_YET_S if transactional else NOBODY_S)

    def check(self, permissions: CallerPermissions, header: BatchHeader) -> None:
        """Raise ACCESS_DENIED if the producer id belongs to others, UnknownProducerIdOwnerError if that is unknown."""
        if permissions.is_open or header.producer_id < 0:
            return
        if not self.knows(header.producer_id, transactional=header.transactional):
            raise UnknownProducerIdOwnerError(header)
        if not self.check_known(permissions, header.producer_id) and header.transactional:
            permissions.check_some(OPERATION_WRITE, RESOURCE_TYPE_TRANSACTIONAL_ID)

    async def check_transaction(self, permissions: CallerPermissions, producer_id: int) -> None:
        """Like `check`, for a call that takes part in a transaction of this producer."""
        if not permissions.is_open:
            await self.learn(producer_id, transactional=True)
            self.check_known(permissions, producer_id)

    def check_known(self, permissions: CallerPermissions, producer_id: int) -> bool:
        """Return whether a transactional id has the producer id, as far as `learn` has found out.

        Raises ACCESS_DENIED if it belongs to others. The error does not tell its name.
        """
        owner = self._known.get(producer_id, (NOBODY, 0))[0]
        if owner == NOBODY:
            return False
        if not permissions.permits(OPERATION_WRITE, RESOURCE_TYPE_TRANSACTIONAL_ID, owner):
            need = RequiredPermission(OPERATION_WRITE, RESOURCE_TYPE_TRANSACTIONAL_ID, f"of producer {producer_id}")
            raise denied(permissions.identity, need)
        return True

    async def learn(self, producer_id: int, *, transactional: bool) -> None:
        """Find out whose this producer id is, unless it is known.

        Raises LEADER_NOT_AVAILABLE if a transactional producer's coordinator cannot say it now. Other producers do not
        wait for coordinators: they are let through.
        """
        if self.knows(producer_id, transactional=transactional):
            return
        try:
            owner = await self._ask(producer_id)
        except PenstockError as error:
            if transactional:
                text = f"the coordinator of producer {producer_id} cannot be asked now; try again"
                raise PenstockError(Reason.LEADER_NOT_AVAILABLE, text) from error
            owner = NOBODY
        if len(self._known) >= MAX_KNOWN:
            self._known.clear()
        self._known[producer_id] = owner, loop_s()


async def _nobody(producer_id: int) -> str:
    del producer_id
    return NOBODY


NO_OWNERS = ProducerIdOwnerCache(_nobody)
"""The cache to use where there are no transactions."""
