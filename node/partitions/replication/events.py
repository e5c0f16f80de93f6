"""Inputs and outputs of the replication cores: plain values without behaviour.

The cores are the state machines in leader.py, follower.py and replica.py, which do no IO. Their shell (shell.py)
performs the outputs in the order in which it gets them. An end offset is the offset after the last record.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

NO_LEADER = -1
NO_EPOCH = -1
HIGHEST_OFFSET = 2**63 - 1
"""An offset above all others."""


class InvariantViolationError(Exception):
    """The code has broken a rule of replication. This replica must stop."""


class ReplicaSessionKey(NamedTuple):
    """The identity of a session: one follower fetching one partition in one stream (rule 11).

    Keys of one follower compare in the order in which the sessions were opened. `node_epoch` is the follower's
    registration, `stream_number` its stream to this leader, and `slot` the partition's number in that stream.
    """

    node_epoch: int
    stream_number: int
    slot: int


class FollowerPosition(NamedTuple):
    """The extent of a follower's log (rule 3).

    Everything below `fetch_offset` is durable on the follower (rule 10).
    """

    leader_epoch: int
    fetch_offset: int
    last_epoch: int
    log_start_offset: int
    tombstones_below: int = 0
    """As in the follower's LogBounds (rule 19)."""
    accepted_start: int = 0
    """The log start that the leader has announced in this session (rule 22)."""


class LeaderAndIsr(NamedTuple):
    """The partition's metadata as this node knows it. `leader_node_epoch`: the registration that may lead (rule 26)."""

    leader: int
    leader_epoch: int
    partition_epoch: int
    replicas: tuple[int, ...]
    isr: frozenset[int]
    leader_node_epoch: int
    min_insync_replicas: int
    """The topic's setting, plus the members of `isr` that do not count as copies: see `PartitionInfo.copies`."""
    elr: frozenset[int] = frozenset()
    full: frozenset[int] = frozenset()
    """The replicas whose store is full but has a reserve (rule 124). It changes without a new `partition_epoch`."""
    staying: frozenset[int] = frozenset()
    """The target of a reassignment whose new replicas are all in sync. Otherwise it is empty."""

    def needs_full(self, node: int) -> bool:
        """Whether a full replica should join the ISR: to commit, or to end a move while writes fail (rule 124)."""
        minimum = self.min_insync_replicas
        ends_move = node in self.staying and len(self.isr & self.staying) < minimum
        return len(self.isr) < minimum or (ends_move and len(self.isr - self.full) < minimum)


class ReplicaSessionRefusal(Enum):
    """The reason why the leader refuses to open a session, or ends one."""

    NOT_LEADER = 1
    NOT_REPLICA = 2
    UNKNOWN_PARTITION = 3
    SESSION_OVER = 4
    """The leader counts and sends nothing more in this session. The follower opens another one (rule 43)."""


class AppendRefusal(Enum):
    """The reason why the leader core accepts no append at the moment."""

    NOT_LEADER = "this node does not lead the partition"
    RESIGNED = "the leader has resigned after a failed write and waits for a new election"
    RECOVERING = "the leader is recovering from a failed write"
    NOT_ENOUGH_REPLICAS = "fewer replicas are in sync than min_insync_replicas"


# ---- outputs of the leader core


class WatermarkAdvanced(NamedTuple):  # not a dataclass: the hot path makes many
    """The notice that the high watermark or the log start moved."""

    high_watermark: int


@dataclass(frozen=True, slots=True)
class StartReplicating:
    """An order to send a follower, whose log agrees, batches from `next_offset` on, and the high watermark."""

    follower: int
    session: ReplicaSessionKey
    next_offset: int


@dataclass(frozen=True, slots=True)
class SendDivergingEpoch:
    """An order to tell the follower where `leader_epoch` ends in the leader's log, so that it can truncate.

    Like SendLogStartState, this makes the follower drop records. So it is sent only in answer to the opening of a
    session, and a RefuseReplicaSession follows that ends the session (rule 43).
    """

    follower: int
    session: ReplicaSessionKey
    leader_epoch: int
    end_offset: int


@dataclass(frozen=True, slots=True)
class SendLogStartState:
    """An order to send the seed: the state at the leader's log start, where the follower starts anew (rules 14, 28)."""

    follower: int
    session: ReplicaSessionKey


@dataclass(frozen=True, slots=True)
class ResendLogStart:
    """An order to tell the follower the log start again: it has not moved its own, although it could."""

    follower: int
    session: ReplicaSessionKey


@dataclass(frozen=True, slots=True)
class RefuseReplicaSession:
    """An order to refuse to open a session, or to end it."""

    follower: int
    session: ReplicaSessionKey
    reason: ReplicaSessionRefusal


@dataclass(frozen=True, slots=True)
class IsrProposal:
    """A proposed ISR change. The controller applies it only if both epochs still match (compare-and-set).

    `node_epochs` has, for each added member, the node_epoch of the fetch that qualified it (rule 7). `lost` has the
    members that are removed because they came back without records that they had. Those do not enter the ELR (rule 27).
    """

    leader: int
    leader_epoch: int
    partition_epoch: int
    isr: tuple[int, ...]
    node_epochs: tuple[tuple[int, int], ...] = ()
    lost: tuple[int, ...] = ()


@dataclass(frozen=True, slots=True)
class ProposeIsrChange:
    """An order to send this ISR change to the controller."""

    proposal: IsrProposal


@dataclass(frozen=True, slots=True)
class ResignLeadership:
    """An order to ask the controller for a new leader. This leadership appends nothing more (rule 26)."""

    leader_epoch: int


# ---- outputs of the follower core


@dataclass(frozen=True, slots=True)
class OpenReplicaSession:
    """An order to send the leader a request to open this session."""

    session: ReplicaSessionKey
    position: FollowerPosition


class SendFetch(NamedTuple):  # not a dataclass: the hot path makes many
    """An order to send a fetch, which also acknowledges everything below its offset as durable."""

    session: ReplicaSessionKey
    position: FollowerPosition


@dataclass(frozen=True, slots=True)
class CloseReplicaSession:
    """An order to close the slot of a session that has ended. `retry`: open another, after a pause unless `at_once`."""

    session: ReplicaSessionKey
    retry: bool
    at_once: bool = False


type BatchOffsetRange = tuple[int, int, int]
"""Base offset, end offset and leader epoch of one received batch."""


class WriteFetchedBatches(NamedTuple):  # not a dataclass: the hot path makes many
    """An order to append the received batches and report the outcome."""

    leader_epoch: int


@dataclass(frozen=True, slots=True)
class WriteLogTruncation:
    """An order to truncate the log durably and report the outcome."""

    leader_epoch: int
    end_offset: int


@dataclass(frozen=True, slots=True)
class WriteLogReset:
    """An order to drop the log, start again at `start_offset` with the received seed, durably, and report that."""

    leader_epoch: int
    start_offset: int


@dataclass(frozen=True, slots=True)
class WriteLogStart:
    """An order to move the log start durably (rule 22) and report the outcome."""

    leader_epoch: int
    log_start_offset: int


# ---- outputs of the replica core


@dataclass(frozen=True, slots=True)
class WriteLeaderEpoch:
    """An order to record durably that the replica acts in this epoch. It is reported after all earlier writes."""

    leader_epoch: int


@dataclass(frozen=True, slots=True)
class WriteHighWatermark:
    """An order to write the high watermark to the store."""

    high_watermark: int


@dataclass(frozen=True, slots=True)
class ReplicaRoleEnded:
    """The notice that the role has ended. Appends that are still waiting have an unknown outcome."""


@dataclass(frozen=True, slots=True)
class BecomeLeader:
    """The notice that this node leads the partition from now on."""

    leader_epoch: int


@dataclass(frozen=True, slots=True)
class BecomeFollower:
    """The notice that this node follows `leader` from now on. The shell must give the core a session with it."""

    leader: int
    leader_epoch: int


Output = (
    WatermarkAdvanced
    | StartReplicating
    | SendDivergingEpoch
    | SendLogStartState
    | ResendLogStart
    | RefuseReplicaSession
    | ProposeIsrChange
    | ResignLeadership
    | OpenReplicaSession
    | SendFetch
    | CloseReplicaSession
    | WriteFetchedBatches
    | WriteLogTruncation
    | WriteLogReset
    | WriteLogStart
    | WriteLeaderEpoch
    | WriteHighWatermark
    | ReplicaRoleEnded
    | BecomeLeader
    | BecomeFollower
)
type Outputs = list[Output]
