"""The client's side of a group membership. Decides what the member may read, and until when. Pure.

A consumer has one of these objects for all its streams and memberships. Invariants (the client's part of rule 21):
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
from collections.abc import Callable, Iterable
from enum import Enum

from penstock.client.consumer.group.holds import Change, Hold, Holds, Key
from penstock.client.consumer.group.options import ASSIGNORS, GroupConfig, Subscribed
from penstock.client.errors import RefusedError, denied_topic, is_retriable, is_unknown, make_error
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import group_service_pb2 as pb

HEARTBEATS_PER_TIMEOUT = 3
"""How many heartbeats are sent in a session timeout and in a rebalance timeout, at least."""
JOIN_TIMEOUT_MS = 15_000
"""How long a new member waits for an answer before it opens another stream."""
MAX_UNACKNOWLEDGED = 64
"""How many unacknowledged heartbeats are remembered."""
_ENDS_MEMBERSHIP = frozenset({Reason.UNKNOWN_MEMBER, Reason.UNKNOWN_GROUP})
_CONTINUES = frozenset({Reason.MEMBER_REPLACED})


class Phase(Enum):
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


class MemberCore:
    """See the module. `unique` returns new member ids."""

    def __init__(self, config: GroupConfig, unique: Callable[[], str], now_ms: int) -> None:
        self.config = config
        self.member_id = unique()
        self.generation = 0
        """The highest generation received. 0: the next stream begins a new membership."""
        self.phase = Phase.AWAY if config.subscribed else Phase.UNSUBSCRIBED
        self.subscription = config.subscribed
        self._denied: frozenset[str] = frozenset()
        """Subscribed topics that the user may not read. The member joins without them."""
        self.holds = Holds()
        self.polls = 0
        self.waiting = False
        """The application is waiting for records."""
        self.wants_new_stream = False
        """The present stream must be closed, and another one opened."""
        self.fatal: PenstockError | None = None
        """Why this consumer can never be a member again."""
        self.first_generation: int | None = None
        """Generation of the first assignment after joining or subscribing. None until it has arrived."""
        self._unique = unique
        self._asked_ms = now_ms
        self._acked_ms = now_ms
        self._read_up_to_ms = now_ms
        """When the last heartbeat was sent that was acknowledged on the stream."""
        self._opened_ms = now_ms
        self._session_timeout_ms = config.session_timeout_ms
        self._rebalance_timeout_ms = config.rebalance_timeout_ms
        self._interval_ms = config.session_timeout_ms // HEARTBEATS_PER_TIMEOUT
        self._sequence = 0
        self._sent: dict[int, int] = {}
        """When the unacknowledged heartbeats were sent, by sequence number."""
        self._next_heartbeat_ms = 0
        self._requests: list[pb.JoinRequest] = []
        self._changes: list[Change] = []
        self._error: PenstockError | None = None

    # -- what the stream calls

    def open(self, now_ms: int) -> pb.JoinRequest:
        """Begin a stream. Return its first request."""
        self.phase = Phase.JOINING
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
        if self.wants_new_stream or self.phase not in (Phase.JOINING, Phase.MEMBER):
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
        self.phase = Phase.AWAY
        if isinstance(error, RefusedError):
            self._error = error
            self.phase = Phase.RESTING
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
        self.phase = Phase.RESTING
        if error.reason is Reason.INSTANCE_FENCED:
            self.fail(error)
        self.tick(now_ms)

    def fail(self, error: PenstockError) -> None:
        """End for good: this consumer can never be a member again."""
        self.phase = Phase.ENDED
        self.fatal = self._error = error

    def start_afresh(self, why: PenstockError) -> None:
        """Note that the cluster is gone, and the membership with it."""
        self._lose_all(make_error(Reason.UNKNOWN_MEMBER, why.message))
        self._begin_anew()
        self.first_generation = 0  # all topics there are newer than this member, so none is read from its end
        self.wants_new_stream = self.phase in (Phase.JOINING, Phase.MEMBER)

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
        return self.phase in (Phase.AWAY, Phase.JOINING, Phase.MEMBER)

    # -- what the reader calls

    def asked(self, now_ms: int) -> None:
        """Note that the application asks for records."""
        self.tick(now_ms)
        self._note_poll(now_ms)
        if self.phase is Phase.RESTING:
            self.phase = Phase.AWAY

    def subscribe(self, subscription: Subscribed) -> None:
        """Read other topics from now on."""
        self.subscription = subscription
        self._denied = frozenset()
        self.first_generation = None
        if self.phase in (Phase.UNSUBSCRIBED, Phase.RESTING):
            self.phase = Phase.AWAY
        elif self.phase is Phase.MEMBER:
            self._requests.append(pb.JoinRequest(subscribe=_subscription(subscription)))
        elif self.phase is Phase.JOINING:
            self.wants_new_stream = True

    def waited(self, now_ms: int) -> None:
        """Note that the application has stopped waiting for records."""
        self.tick(now_ms)
        self._note_poll(now_ms)
        self.waiting = False

    def release(self, holds: Iterable[Hold]) -> list[Hold]:
        """Release revoked partitions. Return those that the member had not lost before."""
        released = [hold for hold in holds if self.holds.release(hold)]
        if released:
            self._send_release([hold.key for hold in released])
        return released

    def leave(self, reason: str, *, returning: bool) -> bool:
        """Leave for good. Return False if there is no stream to tell the coordinator by.

        The held partitions are dropped without a change for `take_changes`.
        """
        told = self.phase in (Phase.JOINING, Phase.MEMBER) and not self.wants_new_stream
        if told:
            self._requests.append(pb.JoinRequest(leave=pb.LeaveGroup(reason=reason, returning=returning)))
        self.phase = Phase.ENDED
        self.holds.drop(self.holds)
        return told

    def tick(self, now_ms: int) -> None:
        """Do what is due now: send heartbeats, and lose partitions whose time is over."""
        if self.phase in (Phase.UNSUBSCRIBED, Phase.ENDED):
            return
        self._check_session(now_ms)
        self._check_polls(now_ms)
        self._check_deadlines(now_ms)
        self._check_stall(now_ms)
        if self.phase is Phase.MEMBER and now_ms >= self._next_heartbeat_ms:
            self._heartbeat(now_ms)

    def due_ms(self) -> int | None:
        """Return when `tick` must be called next, at the latest. None: only after the next event."""
        times = [self._lost_ms] if self.holds else []
        deadline_ms = self.holds.next_deadline_ms()
        if deadline_ms is not None:
            times.append(deadline_ms)
        if self.phase is Phase.MEMBER:
            times.append(self._next_heartbeat_ms)
        if self.phase in (Phase.JOINING, Phase.MEMBER) and not self.wants_new_stream:
            times.append(self._stall_ms)
        if not self.waiting and self.wants_stream:
            times.append(self._asked_ms + self.config.max_poll_interval_ms)
        return min(times, default=None)

    def take_changes(self) -> list[Change]:
        """Return the changes of the holds, in order. Each is returned once."""
        changes, self._changes = self._changes, []
        return changes

    def take_error(self) -> PenstockError | None:
        """Return the error for the application, once."""
        error, self._error = self._error, None
        return error

    @property
    def valid_until_ms(self) -> int:
        """Until when records may be given out, unless something else arrives before."""
        return min(self._lost_ms, self._read_up_to_ms + self._rebalance_timeout_ms)

    @property
    def _lost_ms(self) -> int:
        """When all partitions are lost, unless something else arrives before."""
        session_ms = self._acked_ms + self._session_timeout_ms
        return session_ms if self.waiting else min(session_ms, self._asked_ms + self.config.max_poll_interval_ms)

    @property
    def heartbeat_interval_ms(self) -> int:
        """Time between two heartbeats."""
        return self._interval_ms

    # -- inside

    @property
    def _stall_ms(self) -> int:
        """When a stream without acknowledgements is given up: there may be another coordinator."""
        if self.generation == 0:
            return self._opened_ms + JOIN_TIMEOUT_MS
        return max(self._acked_ms, self._opened_ms) + self._session_timeout_ms * 2 // 3

    def _goes_on_without(self, topic: str | None) -> bool:
        """Leave out a topic that the user may not read. Return False if no other is left: then all are tried again."""
        if topic is None or topic not in self.subscription.topics:
            return False
        denied = self._denied | {topic}
        goes_on = bool(self.subscription.pattern) or not denied.issuperset(self.subscription.topics)
        self._denied = denied if goes_on else frozenset()
        return goes_on

    def _joined(self, joined: pb.MemberJoined, now_ms: int) -> None:
        self.phase = Phase.MEMBER
        self.generation = max(self.generation, joined.generation)
        self._session_timeout_ms = joined.session_timeout.ToMilliseconds() or self.config.session_timeout_ms
        self._rebalance_timeout_ms = joined.rebalance_timeout.ToMilliseconds() or self.config.rebalance_timeout_ms
        most_ms = min(self._session_timeout_ms, self._rebalance_timeout_ms) // HEARTBEATS_PER_TIMEOUT
        self._interval_ms = max(1, min(most_ms, joined.heartbeat_interval.ToMilliseconds() or most_ms))
        self._acknowledged_here(self._opened_ms)
        self._next_heartbeat_ms = now_ms + self._interval_ms

    def _acknowledged_here(self, sent_ms: int) -> None:
        self.acknowledged(sent_ms)
        self._read_up_to_ms = max(self._read_up_to_ms, sent_ms)

    def _assigned(self, assignment: pb.Assignment, now_ms: int) -> None:
        self.generation = max(self.generation, assignment.generation)
        if self.first_generation is None:
            self.first_generation = assignment.generation
        deadline_ms = self._read_up_to_ms + assignment.release_within.ToMilliseconds()
        changes, again = self.holds.take(assignment, deadline_ms)
        text = "the member does not have it any more: it was given to another member, or its topic was deleted"
        why = make_error(Reason.PARTITION_NOT_OWNED, text)
        self._changes += [change._replace(why=why) if change.kind == "lost" else change for change in changes]
        if again:
            self._send_release(again)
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
        self._asked_ms = now_ms

    def _check_session(self, now_ms: int) -> None:
        silent_ms = now_ms - self._acked_ms
        if self.holds and silent_ms >= self._session_timeout_ms:
            text = f"the coordinator has not answered for {silent_ms} ms (session_timeout_ms)"
            self._lose_all(make_error(Reason.UNKNOWN_MEMBER, text))
            self.wants_new_stream = self.phase in (Phase.JOINING, Phase.MEMBER)

    def _check_polls(self, now_ms: int) -> None:
        if self.waiting or self.phase not in (Phase.AWAY, Phase.JOINING, Phase.MEMBER):
            return
        idle_ms = now_ms - self._asked_ms
        if idle_ms < self.config.max_poll_interval_ms:
            return
        text = f"the application did not ask for records for {idle_ms} ms (max_poll_interval_ms)"
        self._lose_all(make_error(Reason.UNKNOWN_MEMBER, text))
        self._requests.append(pb.JoinRequest(leave=pb.LeaveGroup(reason=text)))
        self._begin_anew()
        self.phase = Phase.RESTING

    def _check_deadlines(self, now_ms: int) -> None:
        overdue = self.holds.overdue(now_ms)
        if not overdue:
            return
        for hold in overdue:
            self.holds.release(hold)
        text = f"the member did not give it up in time (rebalance_timeout_ms is {self.config.rebalance_timeout_ms})"
        self._changes.append(Change("lost", tuple(overdue), make_error(Reason.PARTITION_NOT_OWNED, text)))
        self._send_release([hold.key for hold in overdue])

    def _check_stall(self, now_ms: int) -> None:
        if self.phase in (Phase.JOINING, Phase.MEMBER) and now_ms >= self._stall_ms:
            self.wants_new_stream = True

    def _lose_all(self, why: PenstockError) -> None:
        lost = self.holds.drop(self.holds)
        if lost:
            self._changes.append(Change("lost", tuple(lost), why))

    def _begin_anew(self) -> None:
        """End this membership. The next one has another member id."""
        self.member_id = self._unique()
        self.generation = 0
        self.first_generation = None
        self.holds.clear_released()

    def _send_release(self, keys: list[Key]) -> None:
        if self.phase is not Phase.MEMBER:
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


def _subscription(subscribed: Subscribed, denied: frozenset[str] = frozenset()) -> pb.Subscription:
    topics = [topic for topic in subscribed.topics if topic not in denied]
    return pb.Subscription(topics=topics, pattern=subscribed.pattern)
