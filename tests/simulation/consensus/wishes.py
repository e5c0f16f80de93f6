"""An operator who wants other voters, and wipes the disk of a node as soon as it is recorded to be no voter any more.

Refusals and steps are the product's own (`raft.metadata.apply_nodes`, `node.cluster.controller.voter_changes`).
"""

from dataclasses import replace
from typing import TYPE_CHECKING

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.voter_changes import AddVoter, RemoveVoter, TransferRaftLeadership
from penstock.raft.machine import LeadershipTransfer
from penstock.raft.membership import Voter, VoterSetChange
from penstock.raft.metadata.apply_nodes import change_voters
from penstock.raft.metadata.command import CommandRefused
from penstock.raft.metadata.draft import MetadataImageBuilder
from penstock.raft.metadata.image import EMPTY_IMAGE, MetadataImage, PendingVoterChange
from tests.simulation.consensus.node import Node

if TYPE_CHECKING:
    from tests.simulation.consensus.world import World

STEP_S = 0.4
ANSWER_S = 3.0
NEW_DISK_S = 0.5
"""Longer than any message is under way: real streams are fenced by the next one of the same node."""


class Wishes:
    """What the metadata would say of the voters, and the next step."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._recorded = {node_id: node_id <= world.options.voters for node_id in range(1, world.options.nodes + 1)}
        self._wish: PendingVoterChange | None = None
        self._waits_until = 0.0  # for the answer to the last step
        self.fulfilled = 0

    def wish(self, node: Node) -> None:
        """Ask for the opposite of what the node is."""
        command = pb.ChangeVoters(node_id=node.id, voter=not self._recorded[node.id])
        draft = MetadataImageBuilder(self._image())
        try:
            change_voters(draft, command, 0)
        except CommandRefused:
            return
        if self._wish is None:
            self._world.at(self._world.now, self._take_step)
        self._wish = draft.voter_change

    def _image(self) -> MetadataImage:
        infos = {
            node.id: replace(self._world.operator._info(node, may_vote=voter), voter=voter)
            for node, voter in zip(self._world.nodes.values(), self._recorded.values(), strict=True)
        }
        return replace(EMPTY_IMAGE, nodes=infos, voter_change=self._wish)

    def _take_step(self) -> None:
        world, leader = self._world, self._world.leader()
        if self._wish is None:
            return
        world.at(world.now + STEP_S, self._take_step)
        if leader is None or world.now < self._waits_until:
            return
        voters = {voter.node_id: voter.journal_id for voter in leader.membership.voters}
        step = world.options.next_change(self._image(), voters, leader.id)
        if isinstance(step, TransferRaftLeadership):
            leader.take(LeadershipTransfer(None, lambda *_: None))
        elif isinstance(step, AddVoter | RemoveVoter):
            self._waits_until = world.now + ANSWER_S
            journal_id = step.journal_id if isinstance(step, AddVoter) else b""
            change = VoterSetChange(isinstance(step, AddVoter), Voter(step.node_id, f"n{step.node_id}", journal_id))
            world.operator._submit(leader, change, self._on_answer)
        elif step is not None and leader.machine.raftCommitIndex >= leader.machine._configurations[-1][0]:
            self._record(PendingVoterChange(step.node_id, step.command().admit_voter.voter))

    def _on_answer(self, _change: VoterSetChange, _result: object) -> None:
        self._waits_until = 0.0

    def _record(self, change: PendingVoterChange) -> None:
        world, node = self._world, self._world.nodes[change.node_id]
        world.trace("recorded", *change)
        self._recorded[node.id] = change.voter
        self._wish = None
        self.fulfilled += 1
        if not change.voter:
            world.lose(node, silently=False)
            node.wipe()
            world.at(world.now + NEW_DISK_S, world.start, node)
