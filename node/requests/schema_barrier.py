"""Distinguishes a schema id that does not exist from one that this node's metadata does not have yet."""

import asyncio
from collections.abc import Awaitable, Callable

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.errors import OutcomeUnknown, RaftError, SubmitRefused

BARRIER_S = 5.0
CERTAIN_S = 60.0
"""How long a schema counts as certainly unknown, once the latest metadata has confirmed it."""
MAX_CERTAIN = 1000
"""How many such unknown schemas are remembered."""
_UNREACHABLE = (RaftError, SubmitRefused, OutcomeUnknown)
type _Schema = tuple[str, str]
"""Subject and id."""


class UnknownSchemaBarrier:
    """The check that a schema is unknown, and not only late: a record may arrive before the metadata with its schema.

    The first batch with an unknown schema id is refused as METADATA_BEHIND, so its producer sends it again. Meanwhile
    this node applies all metadata that was committed. Only then is a batch with this id refused as SCHEMA_MISMATCH.

    Loop thread only. `barrier` (RaftNode.barrier) returns once this node has applied all committed metadata.
    """

    def __init__(self, barrier: Callable[[float], Awaitable[int]]) -> None:
        self._barrier = barrier
        self._certain: dict[_Schema, float] = {}
        """The schemas that are confirmed to be unknown, and until when that counts."""
        self._asked: set[_Schema] = set()
        """The schemas that wait for the next barrier."""
        self._running: asyncio.Task[None] | None = None

    def answer(self, error: PenstockError) -> PenstockError:
        """Return what the producer is told instead of this refusal of a batch."""
        if error.reason is not Reason.SCHEMA_MISMATCH or "schema_id" not in error.metadata:
            return error
        schema = (error.metadata["subject"], error.metadata["schema_id"])
        loop = asyncio.get_running_loop()
        if self._certain.pop(schema, 0) > loop.time():
            return error
        self._asked.add(schema)
        if self._running is None:
            self._running = loop.create_task(self._ask())
        text = f"this node looks for schema {schema[1]} in the latest metadata; try again"
        return PenstockError(Reason.METADATA_BEHIND, text, error.metadata)

    async def catch_up(self) -> None:
        """Apply all metadata that was committed before this call, if the controller can be reached."""
        try:
            await self._barrier(BARRIER_S)
        except _UNREACHABLE:
            return

    async def _ask(self) -> None:
        try:
            while self._asked:
                schemas, self._asked = self._asked, set()
                await self._barrier(BARRIER_S)
                if len(self._certain) + len(schemas) > MAX_CERTAIN:
                    self._certain.clear()
                self._certain.update(dict.fromkeys(schemas, asyncio.get_running_loop().time() + CERTAIN_S))
        except _UNREACHABLE:
            self._asked.clear()  # the producers try again
        finally:
            self._running = None

    async def close(self) -> None:
        """End a barrier that still runs."""
        if self._running is not None:
            self._running.cancel()
            await asyncio.gather(self._running, return_exceptions=True)
