"""Sends changes of groups to the controller, one request at a time.

Changes that arrive while a request is in flight are sent together in the next one. Loop thread only.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence

from penstock.internal.v1 import metadata_pb2
from penstock.node.coordinators.group.membership.core import GroupCore
from penstock.node.coordinators.group.membership.dependencies import MembershipDependencies
from penstock.node.coordinators.group.membership.outputs import Outputs
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Outcome

_log = logging.getLogger(__name__)

CHANGES_PER_REQUEST = 500
BYTES_PER_REQUEST = 1024 * 1024
"""Once a request has this size, further changes wait for the next one."""

Result = metadata_pb2.ChangeResult
_Asked = list[tuple[GroupCore, metadata_pb2.GroupChange]]


class ChangeSender:
    """`perform` executes the outputs of a core after an answer."""

    def __init__(
        self,
        dependencies: MembershipDependencies,
        cores: Mapping[str, GroupCore],
        perform: Callable[[GroupCore, Outputs], None],
    ) -> None:
        self._dependencies = dependencies
        self._cores = cores
        self._perform = perform
        self._scheduled: dict[str, None] = {}
        self._due = asyncio.Event()
        self._at_limit: dict[str, str] = {}
        """Groups whose last change was refused because of a limit, and what was said."""

    def _tell(self, group_id: str, result: Result) -> None:
        """Log a refusal. A group that is at a limit stays as it is and tries again, so that is said once."""
        if result.refusal != metadata_pb2.REFUSAL_LIMIT:
            self._at_limit.pop(group_id, None)
            if result.refusal:
                _log.info("the controller refused a change of group %r: %s", group_id, result.detail)
        elif self._at_limit.get(group_id) != result.detail:
            self._at_limit[group_id] = result.detail
            _log.warning("group %r cannot be rebalanced and stays as it is: %s", group_id, result.detail)

    def schedule(self, group_id: str) -> None:
        """Ask this group's core for a change soon."""
        self._scheduled[group_id] = None
        self._due.set()

    async def run(self) -> None:
        """Send changes until cancelled."""
        while True:
            await self._due.wait()
            self._due.clear()
            asked = await self._gather()
            if asked:
                await self._propose(asked)

    async def _gather(self) -> _Asked:
        """Ask the scheduled groups for their changes, in turn.

        A group without a change is scheduled again when its core becomes due or something happens to it.
        """
        asked: _Asked = []
        size = 0
        while self._scheduled and len(asked) < CHANGES_PER_REQUEST and size < BYTES_PER_REQUEST:
            group_id = next(iter(self._scheduled))
            if (core := self._cores.get(group_id)) is not None:
                await self._dependencies.pace.admit(core.decision_items)
            del self._scheduled[group_id]
            core = self._cores.get(group_id)
            change = None if core is None else core.decide(self._dependencies.now_ms(), self._dependencies.wall_ms())
            if core is not None and change is not None:
                asked.append((core, change))
                size += change.ByteSize()
        if self._scheduled:
            self._due.set()
        return asked

    async def _propose(self, asked: _Asked) -> None:
        results: Sequence[Result | None] = [None] * len(asked)
        refused: PenstockError | None = None
        try:
            results = await self._dependencies.propose([change for _, change in asked])
        except PenstockError as error:
            _log.info("sending the changes of %s failed: %s", _groups(asked), error.message)
            refused = error if error.outcome is Outcome.DEFINITE else None
        except TimeoutError:
            _log.info("the changes of %s were not confirmed in time; they are retried", _groups(asked))
        except Exception:  # noqa: BLE001  the loop must go on, or no group could change any more
            _log.exception("sending the changes of %s failed; they are retried", _groups(asked))
        for (core, change), result in zip(asked, results, strict=True):
            if result is not None:
                self._tell(change.group_id, result)
            outputs = core.on_answer(result, self._dependencies.now_ms())
            self._perform(core, outputs if refused is None else [*outputs, *core.on_refused(refused)])


def _groups(asked: _Asked) -> str:
    first = f"group {asked[0][1].group_id!r}"
    return first if len(asked) == 1 else f"{first} and {len(asked) - 1} more"
