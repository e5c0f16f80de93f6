"""Raft membership: a configuration (the set of voters), and the log entries that add or remove one voter. Pure.

Invariant: the log alone determines the configuration: the first one (or the snapshot's), and the changes since.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple

from penstock.internal.v1 import raft_pb2


class Voter(NamedTuple):
    """A voter, its address, and the id of its journal (its Raft log on disk). The id is empty for an initial voter."""

    node_id: int
    address: str
    journal_id: bytes = b""


@dataclass(frozen=True)
class VoterSet:
    """A Raft configuration: the voters, sorted by node id."""

    voters: tuple[Voter, ...]

    @classmethod
    def of(cls, addresses: Mapping[int, str]) -> VoterSet:
        """Return the configuration of the founding voters."""
        return cls(tuple(Voter(node_id, addresses[node_id]) for node_id in sorted(addresses)))

    @classmethod
    def decode(cls, record: raft_pb2.RaftMembership) -> VoterSet:
        """Decode a configuration."""
        return cls(tuple(Voter(voter.node_id, voter.address, voter.journal_id) for voter in record.voters))

    def encode(self) -> raft_pb2.RaftMembership:
        """Encode the configuration for journal and snapshot."""
        return raft_pb2.RaftMembership(voters=[raft_pb2.RaftVoter(**voter._asdict()) for voter in self.voters])

    @property
    def addresses(self) -> dict[int, str]:
        """The voters' peer addresses by node id."""
        return {voter.node_id: voter.address for voter in self.voters}

    def voter(self, node_id: int) -> Voter | None:
        """Return the voter with this id, if there is one."""
        return next((voter for voter in self.voters if voter.node_id == node_id), None)

    def after(self, change: VoterSetChange) -> VoterSet:
        """Return the changed configuration. Adding an existing voter or removing a missing one is not an error."""
        other_voters = [voter for voter in self.voters if voter.node_id != change.voter.node_id]
        added = [change.voter] if change.adding else []
        return VoterSet(tuple(sorted(other_voters + added)))


class VoterSetChange(NamedTuple):
    """A log entry that adds or removes one voter."""

    adding: bool
    voter: Voter

    def encode(self) -> bytes:
        """Encode the change as a log entry, without the entry's kind."""
        kind = raft_pb2.RaftMembershipChange.KIND_ADD if self.adding else raft_pb2.RaftMembershipChange.KIND_REMOVE
        voter = raft_pb2.RaftVoter(**self.voter._asdict())
        return raft_pb2.RaftMembershipChange(kind=kind, voter=voter).SerializeToString(deterministic=True)

    @classmethod
    def decode(cls, data: bytes) -> VoterSetChange:
        """Decode a log entry. Raises ValueError if it is not a membership change."""
        record = raft_pb2.RaftMembershipChange()
        try:
            record.ParseFromString(data)
        except Exception as error:
            raise ValueError("not a membership change") from error
        kinds = raft_pb2.RaftMembershipChange
        if record.kind not in (kinds.KIND_ADD, kinds.KIND_REMOVE) or not record.voter.node_id:
            raise ValueError("a membership change of an unknown kind")
        voter = Voter(record.voter.node_id, record.voter.address, record.voter.journal_id)
        return cls(record.kind == kinds.KIND_ADD, voter)
