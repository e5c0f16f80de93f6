"""Interfaces between a replica's shell and its surroundings: the node, the streams, and the partition that owns it."""

from typing import Protocol, TypeVar

from penstock.node.partitions.replication.events import IsrProposal, Position, RefusalKind, SessionKey
from penstock.node.partitions.replication.tail import TailBudget
from penstock.node.partitions.transaction_ports import Registrar
from penstock.storage import Log, LogBatch, PartitionKey, StorageError, Write

ReplicaT_contra = TypeVar("ReplicaT_contra", contravariant=True)
"""The type of the shell, which passes itself to its dependencies."""


class FollowerSlot(Protocol):
    """This partition's slot in the stream to one follower (see `source`)."""

    follower: int
    session: SessionKey

    def wake(self) -> None:
        """Check whether there is something to send."""
        ...

    def advanced(self) -> None:
        """Tell the follower that the high watermark or the log start has moved."""
        ...

    def passed(self, offset: int) -> None:
        """Tell the follower what every replica has passed, unless it knows."""
        ...

    def diverge(self, leader_epoch: int, end_offset: int) -> None:
        """Tell the follower where the logs diverge."""
        ...

    def seed(self) -> None:
        """Send the state at the log start, so that the follower can start there. That ends the session."""
        ...

    def remind(self) -> None:
        """Tell the log start again."""
        ...

    def refuse(self, reason: RefusalKind) -> None:
        """Send a refusal and close the slot."""
        ...


class LeaderLink(Protocol):
    """The stream to this replica's leader (see `fetcher`)."""

    def send_open(self, session: SessionKey, key: PartitionKey, position: Position) -> None:
        """Ask the leader to open a session for the partition."""
        ...

    def send_fetch(self, session: SessionKey, position: Position) -> None:
        """Send a fetch. If an earlier one of the session has not been sent yet, this one replaces it."""
        ...

    def return_credit(self, size: int, *, cold: bool) -> None:
        """Return credit for received bytes that have been processed, so that the leader may send as many more."""
        ...

    def return_seed_credit(self) -> None:
        """A portion of a seed has been processed, so that the leader may send another."""
        ...


class ReplicaDependencies(Protocol[ReplicaT_contra]):
    """What a replica needs from its node."""

    node_id: int
    tail_budget: TailBudget
    lag_max_ms: int
    registrar: Registrar

    def submit(self, write: Write) -> None:
        """Queue a write. Its outcome is reported to `on_outcome`."""
        ...

    def now_ms(self) -> int:
        """Return the monotonic time."""
        ...

    def store_is_full(self) -> bool:
        """Whether this node's store refuses appends because it is full."""
        ...

    def durability_of(self, nodes: frozenset[int]) -> int:
        """Return the weakest v1.Durability of these nodes."""
        ...

    def propose(self, replica: ReplicaT_contra, proposal: IsrProposal) -> None:
        """Send an ISR change to the controller, repeatedly, until it is applied or refused."""
        ...

    def resign(self, replica: ReplicaT_contra, leader_epoch: int) -> None:
        """Ask the controller to elect another leader."""
        ...

    def follow(self, replica: ReplicaT_contra, leader: int) -> None:
        """Open a session for the replica in the stream to `leader`."""
        ...

    def leave(self, replica: ReplicaT_contra, session: SessionKey, *, retry: bool, at_once: bool = False) -> None:
        """End the session. With `retry`, open a new one, after a pause unless `at_once`."""
        ...

    async def read_cold(self, log: Log, start: int, end: int, max_bytes: int) -> list[LogBatch]:
        """Read a log from the store without blocking the event loop."""
        ...

    async def read_decided(
        self, log: Log, start: int, end: int, max_bytes: int
    ) -> tuple[list[LogBatch], frozenset[int]]:
        """Like `read_cold`. Also return the base offsets of the batches that are part of aborted transactions."""
        ...


class Owner(Protocol):
    """The partition, which the shell informs about changes."""

    @property
    def name(self) -> str:
        """How messages name the partition."""
        ...

    def advanced(self) -> None:
        """The high watermark, the durable end or the log start has moved."""
        ...

    def role_began(self) -> None:
        """The replica leads or follows now."""
        ...

    def role_ended(self) -> None:
        """The replica no longer leads or follows."""
        ...

    def append_failed(self, error: StorageError, *, pushed: bool) -> None:
        """A write of this leader failed. `pushed`: followers may have received the batches that were cut."""
        ...
