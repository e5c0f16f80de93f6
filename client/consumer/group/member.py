"""The client's side of a group membership. Decides what the member may read, and until when. Pure.

A member talks to its coordinator on a gRPC stream. A consumer has one `GroupMemberCore` for all its streams and
memberships. A *hold* is the member's ownership of one partition. Invariants (the client's part of rule 21 of
docs/internals/replication-rules.md):
- The member loses all partitions `session_timeout` after the *sending* of the last acknowledged heartbeat, and
  `max_poll_interval` after the application last asked for records. It loses a revoked partition at its deadline. The
  coordinator counts each time from a later moment. So when it gives a partition to another member, this one has already
  stopped reading it.
- The member gives out no records later than `rebalance_timeout` after it sent the last heartbeat that was acknowledged
  *on the stream*. By that acknowledgement it has received everything that the coordinator had sent before. A revocation
  that it has not received yet leaves it at least that long.
- After the member has lost all partitions it opens a new stream, and ignores messages that come on the old one.
- Messages of a lower generation than one received before come from a former coordinator, and are ignored.
- The membership survives a broken stream. The next stream continues it with the same member_id.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

from penstock.client.consumer.group.options import ASSIGNORS, GroupConfig, TopicSubscription
from penstock.client.errors import RefusedError, denied_topic, is_retriable, is_unknown, make_error
from penstock.client.records import CommittedOffset, TopicPartition
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.tombstones import ReadingStart
from penstock.v1 import group_service_pb2 as pb

type Key = tuple[bytes, int]
"""A partition's key: the topic id and the partition's index."""
HEARTBEATS_PER_TIMEOUT = 3
"""The minimum number of heartbeats in a session timeout, and in a rebalance timeout."""
JOIN_TIMEOUT_MS = 15_000
"""How long a new member waits for an answer before it opens another stream."""
MAX_UNACKNOWLEDGED = 64
"""How many unacknowledged heartbeats are remembered."""
_ENDS_MEMBERSHIP = frozenset({Reason.UNKNOWN_MEMBER, Reason.UNKNOWN_GROUP})
_CONTINUES = frozenset({Reason.MEMBER_REPLACED})
"""Errors that end only the stream, not the membership."""


class PartitionOwnershipState(Enum):
    """The state of a partition that a member has."""

    READ = "read"
    REVOKED = "revoked"
    """The member must give it up, and has not begun to do so."""
    SETTLING = "settling"
    """The member is giving it up. It will be released, whatever the coordinator says meanwhile."""


@dataclass(slots=True, eq=False)
class OwnedPartition:
    """A member's hold on one partition, from the time when it is granted until it is released or lost."""

    key: Key
    partition: TopicPartition
    granted_generation: int
    committed: CommittedOffset | None
    """The group's committed offset when the partition was assigned."""
    is_committing: bool = False
    """A commit was in flight then, so `committed` must be asked for again."""
    state: PartitionOwnershipState = PartitionOwnershipState.READ
    deadline_ms: int = 0
    """When a revoked partition is lost."""
    reading_start: ReadingStart | None = None
    """Since when the group has only moved forward to `committed`."""


class AssignmentChange(NamedTuple):
    """Partitions that were assigned, revoked or lost. `why` is given for those that were lost."""

    kind: str
    """ "assigned", "revoked", "restored" (it was revoked, and is not any more) or "lost"."""
    holds: tuple[OwnedPartition, ...]
    why: PenstockError | None = None


class OwnedPartitions:
    """The partitions that a member may read, as its coordinator has told it. Pure.

    A *hold* is one partition, from the time when it is granted until it is released or lost. Invariants: after a
    partition was released, or lost by a timeout, an assignment that names it counts only if the partition was granted
    again. A partition that an assignment does not name is lost. A revoked partition is given up by its deadline. No two
    holds have the same topic name and index: if a topic was deleted and created again, a partition of the new one ends
    the former's hold.
    """

    def __init__(self) -> None:
        self._held: dict[Key, OwnedPartition] = {}
        self._by_partition: dict[TopicPartition, OwnedPartition] = {}
        """The same holds, by topic name and partition."""
        self._released: dict[Key, int] = {}
        """Released partitions that the coordinator may still count as the member's, with the generation in which they
        were granted."""

    def __len__(self) -> int:
        return len(self._held)

    def __iter__(self) -> Iterator[OwnedPartition]:
        return iter(list(self._held.values()))

    def has(self, hold: OwnedPartition) -> bool:
        """Return whether the member still has the partition, and has not lost it and got it again meanwhile."""
        return self._held.get(hold.key) is hold

    def find(self, partition: TopicPartition) -> OwnedPartition | None:
        """Return the hold of a partition."""
        return self._by_partition.get(partition)

    def take(self, assignment: pb.Assignment, deadline_ms: int) -> tuple[list[AssignmentChange], list[Key]]:
        """Apply an assignment. The partitions that it revokes are to be released by `deadline_ms`.

        Return the changes, and the partitions that must be released again: the member has given them up or lost them,
        and the coordinator still counts them as its own.
        """
        granted = {(p.topic_id, p.partition): p for p in assignment.partitions}
        revoked = {(p.topic_id, p.partition) for p in assignment.revoked}
        release_again = [key for key in (*granted, *revoked) if self._is_released(key, granted.get(key))]
        lost = self.drop([hold for key, hold in self._held.items() if not self._stays(hold, key, granted, revoked)])
        lost += (replaced := self.drop(self._replaced(granted)))
        keys_to_give_up = dict.fromkeys([*revoked, *(hold.key for hold in replaced)])
        release_again += [key for key in keys_to_give_up if key not in self._held and key not in release_again]
        # Forget the releases that the coordinator knows of. If a partition was lost without a release, only a grant of
        # this generation or a later one counts.
        self._released = {key: self._released.get(key, assignment.generation - 1) for key in release_again}
        changes = [AssignmentChange("lost", tuple(lost))] if lost else []
        changes += self._restore(granted)
        changes += self._revoke(revoked, deadline_ms)
        new_holds = [_hold(p) for key, p in granted.items() if key not in self._held and key not in release_again]
        self._held |= {hold.key: hold for hold in new_holds}
        self._by_partition |= {hold.partition: hold for hold in new_holds}
        if new_holds:
            changes.append(AssignmentChange("assigned", tuple(new_holds)))
        return changes, release_again

    def release(self, hold: OwnedPartition) -> bool:
        """Release a hold. Return False if the member has lost it already."""
        if not self.has(hold):
            return False
        self.drop([hold])
        self._released[hold.key] = hold.granted_generation
        return True

    def drop(self, holds: Iterable[OwnedPartition]) -> list[OwnedPartition]:
        """Remove these holds, and return them as a list."""
        gone = list(holds)
        for hold in gone:
            del self._held[hold.key]
            if self._by_partition.get(hold.partition) is hold:
                del self._by_partition[hold.partition]
        return gone

    def overdue(self, now_ms: int) -> list[OwnedPartition]:
        """Return the revoked holds whose deadline has passed."""
        return [
            hold
            for hold in self._held.values()
            if hold.state is not PartitionOwnershipState.READ and now_ms >= hold.deadline_ms
        ]

    def next_deadline_ms(self) -> int | None:
        """Return the earliest deadline of a revoked hold."""
        return min(
            (h.deadline_ms for h in self._held.values() if h.state is not PartitionOwnershipState.READ), default=None
        )

    def clear_released(self) -> None:
        """Forget all releases, because another membership begins."""
        self._released.clear()

    def _is_released(self, key: Key, assigned: pb.AssignedPartition | None) -> bool:
        released_generation = self._released.get(key)
        return released_generation is not None and (
            assigned is None or assigned.granted_generation <= released_generation
        )

    def _replaced(self, granted: dict[Key, pb.AssignedPartition]) -> list[OwnedPartition]:
        """Return the holds of deleted topics whose names and partitions are granted as those of new topics."""
        named = ((key, self._by_partition.get(TopicPartition(p.topic, p.partition))) for key, p in granted.items())
        return [hold for key, hold in named if hold is not None and hold.key != key]

    @staticmethod
    def _stays(hold: OwnedPartition, key: Key, granted: dict[Key, pb.AssignedPartition], revoked: set[Key]) -> bool:
        if key in granted:
            return granted[key].granted_generation == hold.granted_generation
        return key in revoked

    def _restore(self, granted: dict[Key, pb.AssignedPartition]) -> list[AssignmentChange]:
        restored = [
            hold
            for hold in self._held.values()
            if hold.state is PartitionOwnershipState.REVOKED and hold.key in granted
        ]
        for hold in restored:
            hold.state = PartitionOwnershipState.READ
        return [AssignmentChange("restored", tuple(restored))] if restored else []

    def _revoke(self, revoked: set[Key], deadline_ms: int) -> list[AssignmentChange]:
        newly_revoked = []
        for hold in self._held.values():
            if hold.key not in revoked:
                continue
            if hold.state is PartitionOwnershipState.READ:
                hold.state, hold.deadline_ms = PartitionOwnershipState.REVOKED, deadline_ms
                newly_revoked.append(hold)
            hold.deadline_ms = min(hold.deadline_ms, deadline_ms)
        return [AssignmentChange("revoked", tuple(newly_revoked))] if newly_revoked else []


def _hold(assigned: pb.AssignedPartition) -> OwnedPartition:
    committed = committed_of(assigned.committed) if assigned.HasField("committed") else None
    partition = TopicPartition(assigned.topic, assigned.partition)
    key = (assigned.topic_id, assigned.partition)
    hold = OwnedPartition(key, partition, assigned.granted_generation, committed, assigned.is_committing)
    hold.reading_start = None if committed is None else reading_start_of(assigned.committed)
    return hold


def reading_start_of(committed: pb.CommittedOffset) -> ReadingStart:
    """Return since when a group has only moved forward to this offset."""
    return ReadingStart(committed.reading_since_ms or committed.commit_time_ms, committed.tombstones_below)


def committed_of(committed: pb.CommittedOffset) -> CommittedOffset:
    """Convert a committed offset from its protobuf message."""
    return CommittedOffset(
        committed.offset,
        committed.leader_epoch if committed.HasField("leader_epoch") else None,
        committed.metadata,
        committed.commit_time_ms,
        committed.member_id,
        committed.generation,
    )


class MembershipPhase(Enum):
    """The phase of a membership."""

    UNSUBSCRIBED = "unsubscribed"
    AWAY = "away"
    """There is no stream, and one must be opened."""
    JOINING = "joining"
    """A stream is open, and the coordinator has not answered yet."""
    MEMBER = "member"
    RESTING = "resting"
    """The member has left, or could not join. It joins again when the application asks for records."""
    ENDED = "ended"
    """The consumer was closed, or the member was fenced."""


class GroupMemberCore:
    """The state machine of one member of a consumer group. `unique` returns new member ids."""

    def __init__(self, config: GroupConfig, unique: Callable[[], str], now_ms: int) -> None:
        self.config = config
        self.member_id = unique()
        self.generation = 0
        """The highest generation received. While it is 0, the next stream begins a new membership."""
        self.phase = MembershipPhase.AWAY if config.subscribed else MembershipPhase.UNSUBSCRIBED
        self.subscription = config.subscribed
        self._denied: frozenset[str] = frozenset()
        """Subscribed topics that the user may not read. The member joins without them."""
        self.holds = OwnedPartitions()
        self.polls = 0
        """Rises when the application asks for records. Heartbeats carry it, for `max_poll_interval`."""
        self.waiting = False
        """The application is waiting for records."""
        self.wants_new_stream = False
        """The present stream must be closed, and another one opened."""
        self.fatal: PenstockError | None = None
        """Why this consumer can never be a member again."""
        self.first_generation: int | None = None
        """Generation of the first assignment after joining or subscribing. None until it has arrived."""
        self._unique = unique
        self._last_poll_ms = now_ms
        self._acked_ms = now_ms
        """The send time of the last acknowledged heartbeat, on the stream or from the heartbeat thread."""
        self._stream_acked_ms = now_ms
        """The send time of the last heartbeat that was acknowledged on the stream."""
        self._opened_ms = now_ms
        self._session_timeout_ms = config.session_timeout_ms
        self._rebalance_timeout_ms = config.rebalance_timeout_ms
        self._interval_ms = config.session_timeout_ms // HEARTBEATS_PER_TIMEOUT
        self._sequence = 0
        self._sent: dict[int, int] = {}
        """When the unacknowledged heartbeats were sent, by sequence number."""
        self._next_heartbeat_ms = 0
        self._requests: list[pb.JoinRequest] = []
        self._changes: list[AssignmentChange] = []
        self._error: PenstockError | None = None

    # -- what the stream calls

    def open(self, now_ms: int) -> pb.JoinRequest:
        """Begin a stream. Return its first request."""
        self.phase = MembershipPhase.JOINING
        self.wants_new_stream = False
        self._opened_ms = now_ms
        self._sent.clear()
        self._requests.clear()
        start = pb.JoinStart(
            group_id=self.config.group,
            member_id=self.member_id,
            instance_id=self.config.instance_id or "",
            client_id=self.config.client_id or "",
            subscription=_subscription(self.subscription, self._denied),
            assignor=None if self.config.assignor is None else ASSIGNORS[self.config.assignor],
            generation=self.generation,
        )
        start.session_timeout.FromMilliseconds(self.config.session_timeout_ms)
        start.rebalance_timeout.FromMilliseconds(self.config.rebalance_timeout_ms)
        start.max_poll_interval.FromMilliseconds(self.config.max_poll_interval_ms)
        return pb.JoinRequest(start=start)

    def received(self, response: pb.JoinResponse, now_ms: int) -> None:
        """Take a message of the coordinator. Messages that no longer count are dropped."""
        self.tick(now_ms)
        if self.wants_new_stream or self.phase not in (MembershipPhase.JOINING, MembershipPhase.MEMBER):
            return
        if _generation_of(response) < self.generation:  # it comes from a former coordinator
            self.wants_new_stream = True
            return
        kind = response.WhichOneof("response")
        if kind == "joined":
            self._joined(response.joined, now_ms)
        elif kind == "heartbeat_ack":
            self._acknowledged_here(self._sent.pop(response.heartbeat_ack.sequence, 0))
        elif kind == "assignment":
            self._assigned(response.assignment, now_ms)

    def ended(self, error: PenstockError | None, now_ms: int) -> None:
        """Note that the stream has ended. `error` is None if the connection broke."""
        self.wants_new_stream = False
        self._sent.clear()
        self._requests.clear()
        if not self.wants_stream:
            return
        self.phase = MembershipPhase.AWAY
        if error is not None and (isinstance(error, RefusedError) or _is_beyond_quota(error)):
            self._error = error
            self.phase = MembershipPhase.RESTING
            return
        if error is None or is_retriable(error) or is_unknown(error) or error.reason in _CONTINUES:
            return
        if self._goes_on_without(denied_topic(error)):
            self._error = error
            return
        self._lose_all(error)
        self._begin_anew()
        if error.reason in _ENDS_MEMBERSHIP:
            return
        self._error = error
        self.phase = MembershipPhase.RESTING
        if error.reason is Reason.INSTANCE_FENCED:
            self.fail(error)
        self.tick(now_ms)

    def fail(self, error: PenstockError) -> None:
        """End for good: this consumer can never be a member again."""
        self.phase = MembershipPhase.ENDED
        self.fatal = self._error = error

    def start_afresh(self, why: PenstockError) -> None:
        """Note that the cluster is gone, and the membership with it."""
        self._lose_all(make_error(Reason.UNKNOWN_MEMBER, why.message))
        self._begin_anew()
        self.first_generation = 0  # the next cluster's topics are newer than this member: none is read from its end
        self.wants_new_stream = self.phase in (MembershipPhase.JOINING, MembershipPhase.MEMBER)

    def acknowledged(self, sent_ms: int) -> None:
        """Note that a heartbeat sent at this time was acknowledged, on the stream or outside of it."""
        self._acked_ms = max(self._acked_ms, sent_ms)

    def take_requests(self) -> list[pb.JoinRequest]:
        """Return the requests to send, in order. Each is returned once."""
        requests, self._requests = self._requests, []
        return requests

    @property
    def wants_stream(self) -> bool:
        """Whether a stream should be open."""
        return self.phase in (MembershipPhase.AWAY, MembershipPhase.JOINING, MembershipPhase.MEMBER)

    # -- what the reader calls

    def asked(self, now_ms: int) -> None:
        """Note that the application asks for records."""
        self.tick(now_ms)
        self._note_poll(now_ms)
        if self.phase is MembershipPhase.RESTING:
            self.phase = MembershipPhase.AWAY

    def subscribe(self, subscription: TopicSubscription) -> None:
        """Read other topics from now on."""
        self.subscription = subscription
        self._denied = frozenset()
        self.first_generation = None
        if self.phase in (MembershipPhase.UNSUBSCRIBED, MembershipPhase.RESTING):
            self.phase = MembershipPhase.AWAY
        elif self.phase is MembershipPhase.MEMBER:
            self._requests.append(pb.JoinRequest(subscribe=_subscription(subscription)))
        elif self.phase is MembershipPhase.JOINING:
            self.wants_new_stream = True

    def waited(self, now_ms: int) -> None:
        """Note that the application has stopped waiting for records."""
        self.tick(now_ms)
        self._note_poll(now_ms)
        self.waiting = False

    def release(self, holds: Iterable[OwnedPartition]) -> list[OwnedPartition]:
        """Release revoked partitions. Return those that the member had not lost before."""
        released = [hold for hold in holds if self.holds.release(hold)]
        if released:
            self._send_release([hold.key for hold in released])
        return released

    def leave(self, reason: str, *, returning: bool) -> bool:
        """Leave for good. Return False if no stream is open on which the coordinator could be told.

        The held partitions are dropped without a change for `take_changes`.
        """
        can_send_leave = self.phase in (MembershipPhase.JOINING, MembershipPhase.MEMBER) and not self.wants_new_stream
        if can_send_leave:
            self._requests.append(pb.JoinRequest(leave=pb.LeaveGroup(reason=reason, returning=returning)))
        self.phase = MembershipPhase.ENDED
        self.holds.drop(self.holds)
        return can_send_leave

    def tick(self, now_ms: int) -> None:
        """Do what is due now: send heartbeats, and lose partitions whose time is over."""
        if self.phase in (MembershipPhase.UNSUBSCRIBED, MembershipPhase.ENDED):
            return
        self._check_session(now_ms)
        self._check_polls(now_ms)
        self._check_deadlines(now_ms)
        self._check_stall(now_ms)
        if self.phase is MembershipPhase.MEMBER and now_ms >= self._next_heartbeat_ms:
            self._heartbeat(now_ms)

    def due_ms(self) -> int | None:
        """Return the latest time for the next call of `tick`, or None if nothing is due before the next event."""
        times = [self._lost_ms] if self.holds else []
        deadline_ms = self.holds.next_deadline_ms()
        if deadline_ms is not None:
            times.append(deadline_ms)
        if self.phase is MembershipPhase.MEMBER:
            times.append(self._next_heartbeat_ms)
        if self.phase in (MembershipPhase.JOINING, MembershipPhase.MEMBER) and not self.wants_new_stream:
            times.append(self._stall_ms)
        if not self.waiting and self.wants_stream:
            times.append(self._last_poll_ms + self.config.max_poll_interval_ms)
        return min(times, default=None)

    def take_changes(self) -> list[AssignmentChange]:
        """Return the changes of the holds, in order. Each is returned once."""
        changes, self._changes = self._changes, []
        return changes

    def take_error(self) -> PenstockError | None:
        """Return the error for the application, once."""
        error, self._error = self._error, None
        return error

    @property
    def valid_until_ms(self) -> int:
        """The time until which records may be given out, unless a message extends it."""
        return min(self._lost_ms, self._stream_acked_ms + self._rebalance_timeout_ms)

    @property
    def _lost_ms(self) -> int:
        """The time at which all partitions are lost, unless a message extends it."""
        session_ms = self._acked_ms + self._session_timeout_ms
        return session_ms if self.waiting else min(session_ms, self._last_poll_ms + self.config.max_poll_interval_ms)

    @property
    def heartbeat_interval_ms(self) -> int:
        """Time between two heartbeats."""
        return self._interval_ms

    # -- inside

    @property
    def _stall_ms(self) -> int:
        """The time at which a stream without acknowledgements is given up, as there may be another coordinator."""
        if self.generation == 0:
            return self._opened_ms + JOIN_TIMEOUT_MS
        return max(self._acked_ms, self._opened_ms) + self._session_timeout_ms * 2 // 3

    def _goes_on_without(self, topic: str | None) -> bool:
        """Leave out a topic that the user may not read. Return False if no other is left; all are then tried again."""
        if topic is None or topic not in self.subscription.topics:
            return False
        denied = self._denied | {topic}
        goes_on = bool(self.subscription.pattern) or not denied.issuperset(self.subscription.topics)
        self._denied = denied if goes_on else frozenset()
        return goes_on

    def _joined(self, joined: pb.MemberJoined, now_ms: int) -> None:
        self.phase = MembershipPhase.MEMBER
        self.generation = max(self.generation, joined.generation)
        self._session_timeout_ms = joined.session_timeout.ToMilliseconds() or self.config.session_timeout_ms
        self._rebalance_timeout_ms = joined.rebalance_timeout.ToMilliseconds() or self.config.rebalance_timeout_ms
        max_interval_ms = min(self._session_timeout_ms, self._rebalance_timeout_ms) // HEARTBEATS_PER_TIMEOUT
        self._interval_ms = max(1, min(max_interval_ms, joined.heartbeat_interval.ToMilliseconds() or max_interval_ms))
        self._acknowledged_here(self._opened_ms)
        self._next_heartbeat_ms = now_ms + self._interval_ms

    def _acknowledged_here(self, sent_ms: int) -> None:
        self.acknowledged(sent_ms)
        self._stream_acked_ms = max(self._stream_acked_ms, sent_ms)

    def _assigned(self, assignment: pb.Assignment, now_ms: int) -> None:
        self.generation = max(self.generation, assignment.generation)
        if self.first_generation is None:
            self.first_generation = assignment.generation
        deadline_ms = self._stream_acked_ms + assignment.release_within.ToMilliseconds()
        changes, release_again = self.holds.take(assignment, deadline_ms)
        text = "the member does not have it any more: it was given to another member, or its topic was deleted"
        why = make_error(Reason.PARTITION_NOT_OWNED, text)
        self._changes += [change._replace(why=why) if change.kind == "lost" else change for change in changes]
        if release_again:
            self._send_release(release_again)
        self._check_deadlines(now_ms)

    def _heartbeat(self, now_ms: int) -> None:
        if self.waiting:
            self._note_poll(now_ms)
        self._sequence += 1
        if len(self._sent) >= MAX_UNACKNOWLEDGED:
            del self._sent[next(iter(self._sent))]
        self._sent[self._sequence] = now_ms
        beat = pb.MemberHeartbeat(sequence=self._sequence, polls=self.polls)
        self._requests.append(pb.JoinRequest(heartbeat=beat))
        self._next_heartbeat_ms = now_ms + self._interval_ms

    def _note_poll(self, now_ms: int) -> None:
        self.polls += 1
        self._last_poll_ms = now_ms

    def _check_session(self, now_ms: int) -> None:
        silent_ms = now_ms - self._acked_ms
        if self.holds and silent_ms >= self._session_timeout_ms:
            text = f"the coordinator has not answered for {silent_ms} ms (session_timeout_ms)"
            self._lose_all(make_error(Reason.UNKNOWN_MEMBER, text))
            self.wants_new_stream = self.phase in (MembershipPhase.JOINING, MembershipPhase.MEMBER)

    def _check_polls(self, now_ms: int) -> None:
        if self.waiting or self.phase not in (MembershipPhase.AWAY, MembershipPhase.JOINING, MembershipPhase.MEMBER):
            return
        idle_ms = now_ms - self._last_poll_ms
        if idle_ms < self.config.max_poll_interval_ms:
            return
        text = f"the application did not ask for records for {idle_ms} ms (max_poll_interval_ms)"
        self._lose_all(make_error(Reason.UNKNOWN_MEMBER, text))
        self._requests.append(pb.JoinRequest(leave=pb.LeaveGroup(reason=text)))
        self._begin_anew()
        self.phase = MembershipPhase.RESTING

    def _check_deadlines(self, now_ms: int) -> None:
        overdue = self.holds.overdue(now_ms)
        if not overdue:
            return
        for hold in overdue:
            self.holds.release(hold)
        text = f"the member did not give it up in time (rebalance_timeout_ms is {self.config.rebalance_timeout_ms})"
        self._changes.append(AssignmentChange("lost", tuple(overdue), make_error(Reason.PARTITION_NOT_OWNED, text)))
        self._send_release([hold.key for hold in overdue])

    def _check_stall(self, now_ms: int) -> None:
        if self.phase in (MembershipPhase.JOINING, MembershipPhase.MEMBER) and now_ms >= self._stall_ms:
            self.wants_new_stream = True

    def _lose_all(self, why: PenstockError) -> None:
        lost = self.holds.drop(self.holds)
        if lost:
            self._changes.append(AssignmentChange("lost", tuple(lost), why))

    def _begin_anew(self) -> None:
        """End this membership. The next one has another member id."""
        self.member_id = self._unique()
        self.generation = 0
        self.first_generation = None
        self.holds.clear_released()

    def _send_release(self, keys: list[Key]) -> None:
        if self.phase is not MembershipPhase.MEMBER:
            return  # the assignment on the next stream asks for the release again
        release = pb.ReleasePartitions(generation=self.generation)
        for topic_id, partition in keys:
            release.partitions.add(topic_id=topic_id, partition=partition)
        self._requests.append(pb.JoinRequest(release=release))


def _generation_of(response: pb.JoinResponse) -> float:
    """Return the generation of a response; infinity if it has none."""
    kind = response.WhichOneof("response")
    if kind == "joined":
        return response.joined.generation
    return response.assignment.generation if kind == "assignment" else math.inf


def _subscription(subscribed: TopicSubscription, denied: frozenset[str] = frozenset()) -> pb.Subscription:
    topics = [topic for topic in subscribed.topics if topic not in denied]
    return pb.Subscription(topics=topics, pattern=subscribed.pattern)


def _is_beyond_quota(error: PenstockError) -> bool:
    """Return whether the quota of a prefix has refused the group. Waiting would not help: the team must act."""
    return error.reason is Reason.GROUP_FULL and "prefix" in error.metadata
