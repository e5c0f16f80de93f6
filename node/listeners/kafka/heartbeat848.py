"""Reconciles a member of Kafka's newer protocol (KIP-848) with its partitions, heartbeat by heartbeat. Pure.

A member works on one assignment at a time, for as long as its application's callbacks take, and then *names* its
partitions in one heartbeat. The others name nothing. After an error it sends a *full* request, which names what it
finished last. It is silent about an assignment that equals what it has.

The coordinator keeps three sets: what the member has `named`, what it was `told`, and all that it `may_read` now or
soon. `pending` is `may_read - named`; `wanted` is what the group has for it. The first row that applies counts:

    state        when                     the answer tells          the wait ends, if the member says nothing
    UNKNOWN      a new connection, and    nothing                   every other answer is an error, to which clients
                 it may have missed news                            reply with a full request
    REVOKING     named - told             the same again            by the rebalance timeout: it must speak
    OUTDATED     named - wanted           told & wanted             at once: it is REVOKING
    WITHDRAWING  pending - wanted         pending, with and         one of the two is news to it, so it speaks; else
                                          without these by turns    by the rebalance timeout
    ASSIGNING    pending                  named | pending           after PATIENCE it is told the rest too
    STABLE       otherwise                wanted                    there is no wait

Invariants:

- A revoked partition is released when it is not in `may_read`, which only an acknowledgement narrows (rule 46).
- Clients keep their positions by the topic's name. So a member that has named a deleted topic is told nothing new, and
  one that may read such a topic keeps its epoch (see member_view).

Nothing of this is stored: a new coordinator takes all that the member owns for `may_read` (ADR 43).
"""

from collections.abc import Container, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from penstock.node.coordinators.group.membership.readable_pattern import ReadablePattern
from penstock.node.listeners.kafka.member_view import MemberView, generation_of
from penstock.raft.metadata.image import GroupPartition

Partitions = frozenset[GroupPartition]

CALM_INTERVAL_MS = 3_000
BUSY_INTERVAL_MS = 250
"""While partitions move, since members learn of them by heartbeats only."""
PATIENCE = 40
"""Heartbeats for which new partitions wait behind pending ones. A client never names a topic that it cannot find."""
TURN = 4
"""Heartbeats for which WITHDRAWING tells each of its two assignments."""


class Heartbeat(NamedTuple):
    """What a ConsumerGroupHeartbeat says about the member's partitions."""

    connection: int
    """A client that misses an answer closes its connection. So it has got all former answers of this one."""
    epoch: int
    named: Partitions | None = None
    is_full: bool = False
    resubscribes: bool = False
    """It has changed the member's subscription."""


class Answer(NamedTuple):
    """What follows from a heartbeat."""

    released: list[GroupPartition]
    epoch: int
    interval_ms: int
    assignment: Partitions | None = None
    """None: as before."""
    revokes: Partitions = frozenset()
    """What the member is told to give up from now on. Its rebalance timeout for these begins."""
    asks_for_all: bool = False
    """Answer with a retriable error instead."""


class ConsumerSubscription:
    """A member's subscription, of which heartbeats say only what has changed."""

    def __init__(self) -> None:
        self.names: tuple[str, ...] = ()
        self.regex = ""
        self.readable = ReadablePattern()

    def update(self, names: Sequence[str] | None, regex: str | None) -> bool:
        """Take what a heartbeat says. Return whether it says anything."""
        if names is not None:
            self.names = tuple(names)
        if regex is not None:
            self.regex = regex
        return names is not None or regex is not None


@dataclass(slots=True)
class ConsumerMember:
    """A coordinator's knowledge of what one member reads. It is lost with the coordinator."""

    may_read: Partitions | None = None
    """Includes `named` and `told`. None before the first heartbeat, unless the member has joined here."""
    named: Partitions = frozenset()
    told: Partitions = frozenset()
    connection: int | None = None
    """That of the latest heartbeat that was not UNKNOWN."""
    waited: int = 0
    """Heartbeats since the member has last named something else or got more, while there was something to wait for."""
    held_back: Partitions = frozenset()
    """Those granted after the epoch that it keeps: a commit may mean a deleted topic of the same name."""

    def is_unknown(self, beat: Heartbeat) -> bool:
        """Return whether requests or answers may have been lost since the member last said everything.

        One that has named all that it was told has missed nothing. It is not asked: franz-go 1.20 would start afresh.
        """
        is_settled = self.connection is not None and self.named == self.told == self.may_read
        return not beat.is_full and not is_settled and beat.connection != self.connection

    def on_heartbeat(self, beat: Heartbeat, view: MemberView, topics: Container[bytes]) -> Answer:
        """Take a heartbeat. `topics`: the ids of those that exist."""
        owned = frozenset(one for one in (*view.partitions, *view.revoked) if one.topic_id in topics)
        wanted = owned - view.revoked
        may_read = owned if self.may_read is None else self.may_read
        if self.is_unknown(beat):
            self.may_read, self.waited = may_read, self.waited + 1
            released = sorted(view.revoked - may_read)
            return Answer(released, beat.epoch, BUSY_INTERVAL_MS, asks_for_all=self.waited % 2 == 0)
        former = self.named
        if beat.named is not None:
            may_read = self._narrowed(may_read, beat, beat.named, owned)
        self.connection = beat.connection
        told = self._assignment(may_read - self.named, wanted, owned)
        if self.named - owned:  # of a deleted topic
            told &= self.named
        is_news = told != self.told or beat.is_full
        is_busy = told != wanted or not view.is_whole
        self.waited = self.waited + 1 if is_busy and told <= may_read else 0
        revokes = ((self.told & self.named) | (self.named - former)) - told
        self.told, self.may_read = told, may_read | told
        keeps_epoch = beat.epoch > 0 and any(one.topic_id not in topics for one in may_read)
        epoch = beat.epoch if keeps_epoch else view.number
        self.held_back = frozenset(one for one in wanted if view.partitions[one] > generation_of(epoch))
        return Answer(
            sorted(view.revoked - self.may_read),
            epoch,
            BUSY_INTERVAL_MS if is_busy else CALM_INTERVAL_MS,
            told if is_news else None,
            revokes,
        )

    def _narrowed(self, may_read: Partitions, beat: Heartbeat, named: Partitions, owned: Partitions) -> Partitions:
        """Take a naming, and return what the member may read after it.

        It is an acknowledgement if the member has finished an assignment since the last answer, and has got that
        answer. Then it can have begun no other assignment than the one that it was told last.
        """
        former, self.named = self.named, named
        has_got_answer = beat.connection == self.connection
        if self.connection is None:
            self.told = named
        elif beat.resubscribes and beat.is_full and has_got_answer:
            self.told -= former - named  # franz-go drops a topic by itself, and says no more about it
        if named != former:
            self.waited = 0
        if has_got_answer and (named != former or not beat.is_full):
            return named | self.told
        deleted = may_read - owned if named & self.held_back else former - owned  # those that it is done with
        return named | self.told | (may_read - deleted)

    def _assignment(self, pending: Partitions, wanted: Partitions, owned: Partitions) -> Partitions:
        """Return what the module's table tells."""
        named, told = self.named, self.told
        if named - told:  # REVOKING
            return told
        if named - wanted:  # OUTDATED
            return told & wanted
        rest = wanted if self.waited >= PATIENCE else frozenset()
        if pending - wanted:  # WITHDRAWING
            return named | (pending & (wanted if self.waited // TURN % 2 else owned)) | rest
        if pending:  # ASSIGNING
            return named | pending | rest
        return wanted  # STABLE
