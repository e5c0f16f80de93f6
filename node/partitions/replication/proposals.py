"""Sends the ISR changes and resignations of this node's leaders to the controller, many in one request.

A change is sent again, unaltered, until its fate is known. Either it was applied or superseded, which the metadata will
show, or the controller refused it for good (rule 5). Nothing is sent for a leadership that has ended.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from penstock.internal.v1 import controller_pb2, metadata_pb2
from penstock.node.partitions.replication.events import IsrProposal
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.protocol.connecting import Outage
from penstock.protocol.errors import PenstockError

LOG = logging.getLogger("penstock.node.partitions.replication.proposals")
RETRY_PAUSE_MS = 200
CHANGES_PER_REQUEST = 1_000

type Alter = Callable[[controller_pb2.AlterPartitionsRequest], Awaitable[controller_pb2.AlterPartitionsResponse]]
"""Calls the controller's AlterPartitions. Raises PenstockError if the outcome is unknown or there is no controller."""

_BY_VIEW = {
    metadata_pb2.REFUSAL_UNSPECIFIED,
    metadata_pb2.REFUSAL_STALE,
    metadata_pb2.REFUSAL_NOT_LEADER,
    metadata_pb2.REFUSAL_UNKNOWN_TOPIC,
    metadata_pb2.REFUSAL_UNKNOWN_PARTITION,
}
"""After these answers, the metadata shows whether the change was applied."""


class AlterPartitionManager:
    """The node's queue of ISR changes and resignations, and the task that sends them to the controller."""

    def __init__(self, alter: Alter, fatal: Callable[[BaseException], None]) -> None:
        self._alter = alter
        self._fatal = fatal
        self._changes: dict[ReplicaShell, IsrProposal] = {}
        self._resignations: dict[ReplicaShell, int] = {}
        self._refusals = Outage()
        self._due = asyncio.Event()
        self._task: asyncio.Task[None] | None = None

    def propose(self, replica: ReplicaShell, proposal: IsrProposal) -> None:
        """Queue an ISR change. It replaces an earlier one of the same partition."""
        self._changes[replica] = proposal
        self._start()

    def resign(self, replica: ReplicaShell, leader_epoch: int) -> None:
        """Queue a resignation."""
        self._resignations[replica] = leader_epoch
        self._start()

    def _start(self) -> None:
        self._due.set()
        if self._task is None:
            self._task = asyncio.create_task(self._run())
            self._task.add_done_callback(self._ended)

    def _ended(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self._fatal(error)

    async def close(self) -> None:
        """Stop sending."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        outage, now_s = Outage(), asyncio.get_running_loop().time
        while True:
            await self._due.wait()
            self._due.clear()
            changes = self._live_changes()
            resignations = self._live_resignations()
            if not changes and not resignations:
                continue
            try:
                response = await self._alter(_request(changes, resignations))
            except (PenstockError, TimeoutError) as error:
                cause = error.message if isinstance(error, PenstockError) else "it does not answer"
                if outage.is_news(cause, now_s()):
                    LOG.info("cannot send partition changes to the controller, retrying: %s", cause)
                await asyncio.sleep(RETRY_PAUSE_MS / 1000)
                self._due.set()
                continue
            outage.end(now_s())
            refused = [
                (replica, result)
                for (replica, proposal), result in zip(changes, response.changes, strict=True)
                if self._settle(replica, proposal, result)
            ]
            if refused:
                self._log_refusals(refused, now_s())
            for replica, leader_epoch in resignations:
                if self._resignations.get(replica) == leader_epoch:
                    del self._resignations[replica]

    def _log_refusals(self, refused: Sequence[tuple[ReplicaShell, metadata_pb2.ChangeResult]], now_s: float) -> None:
        """Log each kind of refusal at growing intervals. A follower that flaps causes one with each return."""
        (replica, result), count = refused[0], f"{len(refused)} change{'s' * (len(refused) != 1)}"
        level = logging.INFO if self._refusals.is_news(str(result.refusal), now_s) else logging.DEBUG
        self._refusals.end(now_s)
        text = "the controller refused %s of in-sync replicas, first partition %s: %s"
        LOG.log(level, text, count, replica.name, result.detail)

    def _live_changes(self) -> list[tuple[ReplicaShell, IsrProposal]]:
        """Return the next changes to send, without scanning the rest: there may be one for each partition."""
        live: list[tuple[ReplicaShell, IsrProposal]] = []
        for replica, proposal in list(self._changes.items()):
            if len(live) == CHANGES_PER_REQUEST:
                self._due.set()
                break
            leader = None if replica.core is None else replica.core.leader
            if leader is None or leader.pending != proposal:
                del self._changes[replica]
            else:
                live.append((replica, proposal))
        return live

    def _live_resignations(self) -> list[tuple[ReplicaShell, int]]:
        for replica, leader_epoch in list(self._resignations.items()):
            leader = None if replica.core is None else replica.core.leader
            if leader is None or leader.leader_epoch != leader_epoch:
                del self._resignations[replica]
        return list(self._resignations.items())[:CHANGES_PER_REQUEST]

    def _settle(self, replica: ReplicaShell, proposal: IsrProposal, result: metadata_pb2.ChangeResult) -> bool:
        """Process the controller's answer to one change. Return whether the change was refused for good."""
        if self._changes.get(replica) == proposal:
            del self._changes[replica]
        if result.refusal in _BY_VIEW:
            return False
        replica.on_proposal_refused(proposal)
        return True


def _request(
    changes: list[tuple[ReplicaShell, IsrProposal]], resignations: list[tuple[ReplicaShell, int]]
) -> controller_pb2.AlterPartitionsRequest:
    request = controller_pb2.AlterPartitionsRequest()
    for replica, proposal in changes:
        change = request.changes.add(
            topic_id=replica.key.topic_id,
            partition=replica.key.partition,
            leader=proposal.leader,
            leader_epoch=proposal.leader_epoch,
            partition_epoch=proposal.partition_epoch,
            isr=proposal.isr,
            lost=proposal.lost,
        )
        for node_id, node_epoch in proposal.node_epochs:
            change.node_epochs.add(node_id=node_id, node_epoch=node_epoch)
    for replica, leader_epoch in resignations:
        request.resignations.add(
            topic_id=replica.key.topic_id,
            partition=replica.key.partition,
            leader=replica.node_id,
            leader_epoch=leader_epoch,
            leave_isr=bool(replica.core and replica.core.leader and replica.core.leader.leaves_isr),
        )
    return request
