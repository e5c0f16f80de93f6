"""Judges what happened to a group with Penstock, beside what happened to it with Kafka. Pure.

A member owns a partition from the beginning of the callback that assigns it to the end of the one that revokes it.
A group fails if, with Penstock,

- a partition had two owners;
- a member lost its partitions although it polled in time, or its client gave up;
- partitions waited much longer for an owner than with Kafka: more than 1.5 times as long plus two heartbeat intervals.
  This holds for the longest wait, and for the sum of all waits of an average partition. Members hear of changes by
  heartbeats, so two runs with the same system differ by that much: one interval to revoke, and one to assign;
- it has not settled at the end: a partition has no owner, or a member has nothing while another has two partitions of a
  topic that it subscribes to. Otherwise a coordinator that never moves a partition would have the shortest waits.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from tests.suites.churn.history import Event, History, Note
from tests.suites.churn.plan import Action
from tests.suites.churn.settings import CLASSIC_SESSION_S, HEARTBEAT_S, MAX_POLL_INTERVAL_S

FACTOR = 1.5
MARGIN_S = 2 * HEARTBEAT_S
STALLED_OWNER_S = MAX_POLL_INTERVAL_S - HEARTBEAT_S
"""How long a member that does not poll owns its partitions. It hears of their loss only in its next poll. Its rebalance
timeout, which is max.poll.interval.ms, may have run since its last heartbeat."""
RECOVERY_S = CLASSIC_SESSION_S + HEARTBEAT_S
"""How long after a late poll a member may lose partitions, or have those of others. With Kafka too, librdkafka first
runs the callbacks that are outdated, and may notice its removal only at its session timeout."""


class Wait(NamedTuple):
    """A time in which a partition had no owner."""

    seconds: float
    since: float
    partition: str


@dataclass
class Findings:
    """What happened to one group with one system. The lists of text have a sentence for each case."""

    partitions: int
    waits: list[Wait] = field(default_factory=list)
    overlaps: list[str] = field(default_factory=list)
    removals: list[str] = field(default_factory=list)
    unsettled: list[str] = field(default_factory=list)

    @property
    def longest(self) -> Wait:
        return max(self.waits, default=Wait(0.0, 0.0, ""))

    @property
    def total_s(self) -> float:
        """How long an average partition was without an owner."""
        return sum(wait.seconds for wait in self.waits) / self.partitions


def examine(history: History, group: str, partitions: Sequence[str]) -> Findings:
    """Return what happened to a group that reads these partitions, which are named `topic-number`."""
    replay = _Replay(partitions)
    for event in sorted(_with_deadlines(history.of_group(group)), key=lambda event: event.at):
        if event.at <= history.end:
            replay.apply(event)
    return replay.finish(history.end)


def _with_deadlines(events: Iterable[Event]) -> Iterator[Event]:
    for event in events:
        yield event
        if event.kind == Note.STALLED:
            yield event._replace(at=event.at + STALLED_OWNER_S, kind=Note.EXPIRED)
        if event.kind == Note.RESUMED:
            yield event._replace(at=event.at + RECOVERY_S, kind=Note.RECOVERED)


class _Replay:
    """The owners of a group's partitions, event by event."""

    def __init__(self, partitions: Sequence[str]) -> None:
        self._found = Findings(len(partitions))
        self._owners: dict[str, set[str]] = {partition: set() for partition in partitions}
        self._free_since = dict.fromkeys(partitions, 0.0)
        """Has exactly the partitions without an owner."""
        self._subscriptions: dict[str, tuple[str, ...]] = {}
        self._late: dict[str, list[str]] = {}
        """The members that have expired and not recovered, with the partitions that they had."""

    def apply(self, event: Event) -> None:
        match event.kind:
            case Action.START | Action.SUBSCRIBE:
                self._subscriptions[event.member] = event.words
            case Action.CLOSE | Action.UNSUBSCRIBE:
                self._subscriptions.pop(event.member, None)
            case Note.ASSIGNED:
                self._take(event, event.words)
            case Note.REVOKED:
                self._release(event, event.words)
            case Note.LOST | Note.FAILED:
                self._lose(event)
            case Note.CLOSED:
                self._release(event, self._owners)
            case Note.EXPIRED:
                self._late[event.member] = self._owned_by(event.member)
                self._release(event, self._owners)
            case Note.RESUMED:  # it reads on until a callback says otherwise
                self._take(event, self._late[event.member])
            case Note.RECOVERED:
                del self._late[event.member]
                self._take(event, self._owned_by(event.member))

    def _owned_by(self, member: str) -> list[str]:
        return [partition for partition, owners in self._owners.items() if member in owners]

    def _take(self, event: Event, partitions: Iterable[str]) -> None:
        for partition in partitions:
            owners = self._owners[partition]
            owners.add(event.member)
            if event.member not in self._late and len(healthy := sorted(owners - self._late.keys())) > 1:
                self._found.overlaps.append(f"at {event.at:.1f} s {' and '.join(healthy)} owned {partition}")
            if partition in self._free_since:
                self._note_wait(partition, self._free_since.pop(partition), event.at)

    def _release(self, event: Event, partitions: Iterable[str]) -> None:
        for partition in partitions:
            self._owners[partition].discard(event.member)
            if not self._owners[partition]:
                self._free_since.setdefault(partition, event.at)

    def _lose(self, event: Event) -> None:
        """Java's client also calls its partitions lost when it leaves during a rebalance."""
        is_healthy = event.member in self._subscriptions and event.member not in self._late
        if is_healthy or event.kind == Note.FAILED:
            self._found.removals.append(f"at {event.at:.1f} s {event.member} {event.kind}: {' '.join(event.words)}")
        self._release(event, self._owners)

    def _note_wait(self, partition: str, since: float, until: float) -> None:
        if until > 0:
            since = max(since, 0.0)
            self._found.waits.append(Wait(until - since, since, partition))

    def finish(self, end: float) -> Findings:
        for partition, since in self._free_since.items():
            self._note_wait(partition, since, end)
            self._found.unsettled.append(f"{partition} has no owner at the end")
        shares = Counter((owner, one.rpartition("-")[0]) for one, owners in self._owners.items() for owner in owners)
        to_share = {topic for (_, topic), count in shares.items() if count > 1}
        for member, topics in self._subscriptions.items():
            if to_share.intersection(topics) and not any(owner == member for owner, _ in shares):
                self._found.unsettled.append(f"{member} has no partition at the end")
        return self._found


def allowed_s(with_kafka_s: float) -> float:
    """Return the longest time that is not much longer than Kafka's."""
    return FACTOR * with_kafka_s + MARGIN_S


def complaints(penstock: Findings, kafka: Findings) -> list[str]:
    """Return why the group fails; nothing if it passes."""
    found = [*penstock.overlaps, *penstock.removals, *penstock.unsettled]
    longest = penstock.longest
    if longest.seconds > allowed_s(kafka.longest.seconds):
        found.append(
            f"from {longest.since:.1f} s on, {longest.partition} had no owner for {longest.seconds:.1f} s; "
            f"the longest wait with Kafka was {kafka.longest.seconds:.1f} s"
        )
    if penstock.total_s > allowed_s(kafka.total_s):
        found.append(
            f"an average partition had no owner for {penstock.total_s:.1f} s, with Kafka {kafka.total_s:.1f} s"
        )
    return found + [f"there is nothing to compare with, since with Kafka {case}" for case in kafka.unsettled]


def table(groups: Mapping[str, tuple[Findings, Findings]]) -> str:
    """Return a table of the findings of each group, with Penstock and with Kafka."""
    rows = [["Penstock / Kafka", "waits", "longest, s", "total, s", "two owners", "removed"]]
    for name, both in groups.items():
        penstock, kafka = (_stats(found) for found in both)
        rows.append([name, *(f"{here:>5} / {there:<5}" for here, there in zip(penstock, kafka, strict=True))])
    return "\n".join(f"  {name:<22}{''.join(f'{cell:^15}' for cell in cells)}".rstrip() for name, *cells in rows)


def _stats(found: Findings) -> list[object]:
    times = [f"{found.longest.seconds:.1f}", f"{found.total_s:.1f}"]
    return [len(found.waits), *times, len(found.overlaps), len(found.removals)]
