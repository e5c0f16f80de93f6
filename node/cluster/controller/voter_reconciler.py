"""The controller's task that changes Raft's voters, by the steps that `voter_changes` decides. Loop thread only.

Each change of the Raft configuration is committed before the next step is decided. Raft refuses a second change while
one is in progress, a new voter that has not caught up, and the removal of the leader by itself.
"""

import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Protocol

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.controller.voter_changes import (
    AddVoter,
    ChangeStep,
    RecordVoterAdded,
    RecordVoterRemoved,
    RemoveVoter,
    TransferRaftLeadership,
    next_change,
)
from penstock.raft.metadata.view import MetadataCache

_log = logging.getLogger(__name__)


class RaftMembershipClient(Protocol):
    """The methods of RaftNode for its voters."""

    @property
    def leader(self) -> int | None:
        """The node that is believed to lead."""
        ...

    @property
    def voter_journals(self) -> Mapping[int, bytes]:
        """The id of each voter's Raft log, from the Raft configuration. It is empty for a founding voter."""
        ...

    async def barrier(self, timeout_s: float, term: int | None = None) -> int:
        """Wait until everything that is committed is applied. With `term`, fail unless this node leads in it."""
        ...

    async def transfer_leadership(self, to: int | None = None) -> None:
        """Ask another voter to take over."""
        ...

    async def add_voter(
        self, node_id: int, address: str, journal_id: bytes, timeout_s: float, term: int | None = None
    ) -> int:
        """Make a caught-up observer a voter, if this node leads in this term."""
        ...

    async def remove_voter(self, node_id: int, timeout_s: float, term: int | None = None) -> int:
        """Make a voter an observer, if this node leads in this term."""
        ...


class VoterReconciler:
    """The part of the controller that makes Raft's voters match the metadata. `submit` commits a metadata command."""

    def __init__(
        self,
        raft: RaftMembershipClient,
        view: MetadataCache,
        submit: Callable[[metadata.MetadataCommand], Awaitable[object]],
    ) -> None:
        self._raft = raft
        self._view = view
        self._submit = submit

    async def take_step(self, timeout_s: float, term: int) -> None:
        """Take the next step, if there is one, as the controller of this term.

        Raises SubmitRefused, OutcomeUnknown, PenstockError.
        """
        match step := self._next():
            case TransferRaftLeadership():
                _log.info("this node is to be no voter: another one must lead first")
                await self._raft.transfer_leadership()
            case RemoveVoter(node_id):
                node = self._view.image.nodes.get(node_id)
                is_new = node is not None and node.voter and not node.may_vote
                why = ", because it came back with a new disk; it is admitted again afterwards" if is_new else ""
                _log.info("removing node %d from the voters%s", node_id, why)
                await self._raft.remove_voter(node_id, timeout_s, term)
            case AddVoter(node_id, address, journal_id):
                await self._raft.add_voter(node_id, address, journal_id, timeout_s, term)
                await self._record(step)
            case RecordVoterAdded() | RecordVoterRemoved():
                await self._raft.barrier(timeout_s)  # now the configuration change is either committed or removed
                if self._next() == step:
                    await self._record(step)

    def _next(self) -> ChangeStep | None:
        return next_change(self._view.image, self._raft.voter_journals, self._raft.leader)

    async def _record(self, step: AddVoter | RecordVoterAdded | RecordVoterRemoved) -> None:
        await self._submit(step.command())
        what = "is no voter any more" if isinstance(step, RecordVoterRemoved) else "is a voter now"
        _log.info("node %d %s", step.node_id, what)
