"""Decides the next step in a change of Raft's voters. It does no IO; `voter_reconciler` takes the steps.

There are two causes: a voter came back with a new journal (its Raft log), or an operator adds or removes a voter.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.image import MetadataImage, NodeInfo, PendingVoterChange
from penstock.raft.metadata.isr import is_live

# ---- Replaces the journal of a voter that came back with a new one (rule 27 of docs/internals/replication-rules.md).
#
# The voter is removed from the Raft configuration and added again with the new journal. Until then it casts no vote.
# Each step begins only while all other voters are alive, because a smaller configuration must not lose its majority.


@dataclass(frozen=True, slots=True)
class RemoveVoter:
    """The step that removes the node from the Raft configuration."""

    node_id: int


@dataclass(frozen=True, slots=True)
class AddVoter:
    """The step that adds the node to the Raft configuration with its new journal, then records that in the metadata."""

    node_id: int
    address: str
    journal_id: bytes

    def command(self) -> pb.MetadataCommand:
        """Return the command that records it."""
        return _note(self.node_id, self.journal_id)


@dataclass(frozen=True, slots=True)
class RecordVoterAdded:
    """The step that records in the metadata a new journal which the Raft configuration already has."""

    node_id: int
    journal_id: bytes

    def command(self) -> pb.MetadataCommand:
        """Return the command. Submit it only once the Raft configuration change is committed."""
        return _note(self.node_id, self.journal_id)


PromotionStep = RemoveVoter | AddVoter | RecordVoterAdded


def next_promotion_step(image: MetadataImage, voters: Mapping[int, bytes]) -> PromotionStep | None:
    """Return the next step that gives a voter with a new journal its vote, or None. The last one records `AdmitVoter`.

    `voters` has the journal ids of the voters in the Raft configuration.
    """
    for node_id in sorted(image.nodes):
        node = image.nodes[node_id]
        if node.fenced or not node.voter or node.may_vote:
            continue
        if node.journal_id and voters.get(node_id) == node.journal_id:
            return RecordVoterAdded(node_id, node.journal_id)
        if not all(is_live(image.nodes, other) for other in voters if other != node_id):
            return None
        return RemoveVoter(node_id) if node_id in voters else _add(node)
    return None


def _add(node: NodeInfo) -> AddVoter:
    return AddVoter(node.node_id, str(node.peer_address), node.journal_id)


def _note(node_id: int, journal_id: bytes) -> pb.MetadataCommand:
    return pb.MetadataCommand(admit_voter=pb.AdmitVoter(node_id=node_id, voter=True, journal_id=journal_id))


# ---- Carries out an operator's request to add or remove a voter: changes the Raft configuration, then the metadata.
#
# The requested change is part of the metadata, so it continues under the next controller. Each step is decided from the
# configuration in force: a step that was taken by a former controller is not taken again. The metadata records a node
# as removed only after the configuration without it is committed, because from then on its disk may be wiped.


@dataclass(frozen=True, slots=True)
class TransferRaftLeadership:
    """The step that lets another voter lead, since a leader cannot remove itself. Its successor continues."""


@dataclass(frozen=True, slots=True)
class RecordVoterRemoved:
    """The step that records in the metadata that the Raft configuration does not have the node any more."""

    node_id: int

    def command(self) -> pb.MetadataCommand:
        """Return the command. Submit it only once the Raft configuration change is committed."""
        return pb.MetadataCommand(admit_voter=pb.AdmitVoter(node_id=self.node_id, voter=False))


ChangeStep = AddVoter | RemoveVoter | RecordVoterAdded | RecordVoterRemoved | TransferRaftLeadership


def next_change(image: MetadataImage, voters: Mapping[int, bytes], leader: int | None) -> ChangeStep | None:
    """Return the next step, or None. `voters`: the journal ids of the voters in the Raft configuration.

    A voter that came back with a new journal comes first, unless the requested change is about that voter.
    """
    requested, promotion = image.voter_change, next_promotion_step(image, voters)
    if promotion is not None and (requested is None or requested.node_id != promotion.node_id):
        return promotion
    return _overtaken(image, voters) if requested is None else _step(image, requested, voters, leader)


def _step(
    image: MetadataImage, requested: PendingVoterChange, voters: Mapping[int, bytes], leader: int | None
) -> ChangeStep | None:
    node = image.nodes[requested.node_id]
    if not requested.voter:
        if node.node_id not in voters:
            return RecordVoterRemoved(node.node_id)
        if not _has_majority(image, voters.keys() - {node.node_id}):
            return None
        return TransferRaftLeadership() if node.node_id == leader else RemoveVoter(node.node_id)
    if node.node_id in voters:
        return RecordVoterAdded(node.node_id, voters[node.node_id])
    if node.fenced or not _has_majority(image, voters.keys()):
        return None
    return AddVoter(node.node_id, str(node.peer_address), node.journal_id)


def _has_majority(image: MetadataImage, voters: Collection[int]) -> bool:
    """Whether most of these voters are alive and may vote, so that the changed cluster can go on."""
    ready = [node_id for node_id in voters if is_live(image.nodes, node_id) and image.nodes[node_id].may_vote]
    return 2 * len(ready) > len(voters)


def _overtaken(image: MetadataImage, voters: Mapping[int, bytes]) -> RecordVoterRemoved | None:
    """Correct the record of a node that registered while it was removed, which stored metadata may have as a voter."""
    for node_id, node in sorted(image.nodes.items()):
        if node.voter and node.may_vote and node_id not in voters:
            return RecordVoterRemoved(node_id)
    return None
