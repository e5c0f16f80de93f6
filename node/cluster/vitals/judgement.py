"""Judges whether this node is unfit, by how long its work waits and whether the others fare better (rule 117). Pure.

Each node measures its own work, such as commits and reads, and the records that it sends to each follower. The
measurements travel with the probes of `links`. Each node judges only itself and announces the verdict there, so
elections, health and `restart-check` have the same answer on all nodes, whatever their versions.

A node is "slow" if its work waits much longer than that of others. Work that "hangs" is a single long wait. A "stream"
carries a leader's records to one follower. Times are monotonic ms. Rule numbers refer to replication-rules.md.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from statistics import median_low
from typing import NamedTuple

from penstock.internal.v1 import links_pb2 as pb
from penstock.node.cluster.links.table import FIT, SLOW_FOLLOWER_WEIGHT, SLOW_WEIGHT, LinkTable, Verdict
from penstock.node.cluster.vitals.waits import SHORTEST_MS, WaitWindow

WINDOW_SESSIONS, WINDOW_MS = 10, 30_000
"""The window of the measurements is the longer of these two, so that short sessions cause no false alarms."""
HUNG_SESSIONS = 2
"""Work hangs when one piece has waited for this many session timeouts."""
MOST_SYNCS, MOST_HUNG_SESSIONS = 10, 8
"""A commit with a checkpoint has many syncs. So where the work of most others waits too, a piece gets this many of
their waits more, up to this many session timeouts in all."""
LONG_SESSIONS, LONG_MS = 0.5, 1_500
"""A wait is long if it reaches both this many session timeouts and this time."""
IDLE_PARTS = 6
"""A node is idle if it has written no records quickly in the last of this many parts of the window."""
READ_WINDOWS = 2
"""A node reports slow reads for this many windows after the last. Only leaders read, so the next one has no other
comparison."""
WORSE = 3
"""Work fares worse than other work if it waits this many times as long."""
BUSY_BYTES_PER_SECOND, BUSY_SHARE = 2_000_000, 0.5
"""Records wait for their own volume if their stream carries this much, and this share of the best stream without waits.
Another leader would then do no better."""

type _LeaderStream = tuple[int, pb.StreamReport]


class OldestWork(NamedTuple):
    """The oldest piece of one kind of work that has not ended."""

    age_ms: int
    what: str
    """Names it in a message, such as "a write to its disk"."""
    is_read: bool = False
    """Only the leader does such work, so the next one may be just as slow."""


class StreamLoad(NamedTuple):
    """The state of the stream to one follower."""

    age_ms: int
    """How long records that were sent have waited for their acknowledgement, or 0."""
    delivered_bytes: int
    """What the follower has processed since the last tick."""


class Symptoms(NamedTuple):
    """What a node knows of its work at one tick."""

    oldest: OldestWork
    streams: Mapping[int, StreamLoad]
    is_overloaded: bool = False
    """Its event loop runs late. Then all its work waits, and another node with the same load would do no better."""
    hindrance: str = ""
    """What else keeps it from its work: metadata that stays behind (rule 71), or a wrong clock (rule 30)."""
    has_appended: bool = True
    """Whether it has written records since the last tick."""


@dataclass(slots=True)
class _Stream:
    """The measurements of the stream to one follower."""

    waits: WaitWindow
    reached_ms: int
    """Since when the follower has been heard, over a link that is not broken."""
    bytes_per_second: float = 0.0


class _SlowReads(NamedTuple):
    """A time in which this node's reads were slow enough to make it unfit, unless those of others are too."""

    longest_ms: int = 0
    last_ms: int = 0
    usual_ms: int = 0
    """The longest that reads have taken on most nodes meanwhile. Former leaders stop reading, and so reporting it."""


class NodeJudge:
    """The measurements of this node's work, and its verdict on itself."""

    def __init__(self, table: LinkTable, now_ms: int) -> None:
        self._table = table
        self._session_ms = table.timeout_ms
        self._window_ms = max(WINDOW_MS, WINDOW_SESSIONS * table.timeout_ms)
        self._long_ms = max(LONG_MS, int(LONG_SESSIONS * self._session_ms))
        self._own = WaitWindow(self._window_ms, self._window_ms // 5)  # one checkpoint is no slow disk
        self._longest = OldestWork(0, "")  # the own work that has waited longest
        self._reads = _SlowReads()
        self._streams: dict[int, _Stream] = {}
        self._ticked_ms = now_ms
        self._age_ms = 0  # that of the oldest work at the last tick
        self._quick_ms = now_ms  # when records were last written without a wait

    @property
    def longest_wait_ms(self) -> int:
        """The longest wait of this node's own work in the window, up to the time at which work hangs."""
        return min(self._own.longest_ms(), HUNG_SESSIONS * self._session_ms)

    def tick(self, symptoms: Symptoms, now_ms: int) -> Verdict:
        """Put the measurements into this node's report, and return whether the node is unfit."""
        table, running_ms = self._table, self._table.running_since_ms(now_ms)
        age_ms = min(symptoms.oldest.age_ms, now_ms - running_ms)  # a frozen process is the concern of its session
        self._own.forget_before(running_ms)
        self._own.observe(age_ms, now_ms)
        if age_ms >= self._own.longest_ms():
            self._longest = symptoms.oldest
        self._observe_reads(symptoms.oldest._replace(age_ms=age_ms), now_ms)
        self._observe_streams(symptoms.streams, running_ms, now_ms)
        if symptoms.has_appended and self._age_ms < SHORTEST_MS:
            self._quick_ms = now_ms
        self._ticked_ms, self._age_ms = now_ms, age_ms
        table.work = self._report(symptoms.is_overloaded, now_ms)
        reports = table.work_reports(now_ms)
        if self._reads.longest_ms:
            self._reads = self._reads._replace(usual_ms=max(self._reads.usual_ms, _usual_read_ms(reports)))
        if age_ms >= HUNG_SESSIONS * self._session_ms and age_ms >= self._hung_ms(reports):
            why = f"{symptoms.oldest.what} has not ended for {age_ms / 1000:.0f} s"
            if not symptoms.oldest.is_read or age_ms >= MOST_HUNG_SESSIONS * self._session_ms:
                return Verdict(why)
            if age_ms >= WORSE * self._reads.usual_ms:
                return Verdict(why, SLOW_WEIGHT)
        if symptoms.hindrance:
            return Verdict(symptoms.hindrance)
        excused_ms = self._reads.usual_ms if self._longest.is_read else 0
        return slowness(table.node_id, reports, self._long_ms, self._longest.what, excused_ms)

    def slow_reads_ms(self, now_ms: int) -> int:
        """Return how long this node's reads take if they are slow, also where that does not make it unfit, or 0."""
        return self._reads.longest_ms if now_ms - self._reads.last_ms < self._window_ms // 3 else 0

    def _observe_reads(self, oldest: OldestWork, now_ms: int) -> None:
        reads, is_hung = self._reads, oldest.is_read and oldest.age_ms >= HUNG_SESSIONS * self._session_ms
        if self._own.longest_ms() >= MOST_HUNG_SESSIONS * self._session_ms:
            self._reads = _SlowReads()  # work that does not end is no measure for other nodes
        elif is_hung or (self._longest.is_read and self._own.p70_ms(now_ms) >= self._long_ms):
            self._reads = reads._replace(longest_ms=max(reads.longest_ms, self._own.longest_ms()), last_ms=now_ms)
        elif reads.longest_ms and now_ms - reads.last_ms >= READ_WINDOWS * self._window_ms:
            self._reads = _SlowReads()

    def _hung_ms(self, reports: Mapping[int, pb.WorkReport]) -> int:
        usual_ms = median_low(_others_ms(self._table.node_id, reports))
        return min(HUNG_SESSIONS * self._session_ms + MOST_SYNCS * usual_ms, MOST_HUNG_SESSIONS * self._session_ms)

    def _observe_streams(self, loads: Mapping[int, StreamLoad], running_ms: int, now_ms: int) -> None:
        """Count only the time in which both nodes run and reach each other: sessions and probes judge the rest."""
        reached = self._table.reached(now_ms)
        weight = min(1.0, (now_ms - self._ticked_ms) / self._session_ms)  # the rate is a moving average over a session
        for follower in loads.keys() - self._streams.keys():
            self._streams[follower] = _Stream(WaitWindow(self._window_ms), now_ms)
        for follower, stream in self._streams.items():
            age_ms, delivered_bytes = loads.get(follower, (0, 0))
            stream.bytes_per_second += 1000 * delivered_bytes / self._session_ms - weight * stream.bytes_per_second
            if follower not in reached:
                stream.reached_ms = now_ms
            since_ms = max(running_ms, reached.get(follower, running_ms))
            stream.waits.forget_before(since_ms)
            stream.waits.observe(min(age_ms, now_ms - max(since_ms, stream.reached_ms)), now_ms)

    def _report(self, is_overloaded: bool, now_ms: int) -> pb.WorkReport:
        own = self._own
        report = pb.WorkReport(p70_ms=own.p70_ms(now_ms), p90_ms=own.p90_ms(now_ms), is_overloaded=is_overloaded)
        report.is_idle = not report.p90_ms and now_ms - self._quick_ms > self._window_ms // IDLE_PARTS
        report.slow_read_ms = self._reads.longest_ms
        for follower, stream in self._streams.items():
            p90_ms, rate = stream.waits.p90_ms(now_ms), int(stream.bytes_per_second)
            if p90_ms or rate >= BUSY_BYTES_PER_SECOND:
                p70_ms = stream.waits.p70_ms(now_ms)
                report.streams.add(follower=follower, p70_ms=p70_ms, p90_ms=p90_ms, bytes_per_second=rate)
        return report


def slowness(
    node_id: int, reports: Mapping[int, pb.WorkReport], long_ms: int, what: str, excused_ms: int = 0
) -> Verdict:
    """Judge whether a node is slow. `what` names its own work that waits longest, and `excused_ms` is how long such
    work is known to take on most nodes.

    Waits must fill 30 % of the window to count against a node, but only 10 % to excuse one. So if all become slow, the
    first that notices it does not take itself for the only one.
    """
    own = reports[node_id]
    if own.is_overloaded:
        return FIT
    usual_ms = median_low([own.p90_ms, *_others_ms(node_id, reports)] if len(reports) > 1 else [own.p90_ms])
    if own.p70_ms >= max(long_ms, WORSE * usual_ms, WORSE * excused_ms):
        why = f"{what} takes {own.p70_ms / 1000:.1f} s, much longer than on most other brokers"
        return Verdict(why, SLOW_WEIGHT)
    streams = list(_unexplained_streams(reports))
    verdicts = (
        _of_stream(node_id, leader, stream)
        for leader, stream in streams
        if stream.p70_ms >= long_ms and _at_fault(leader, stream, streams, long_ms) == node_id
    )
    return max(verdicts, key=lambda verdict: verdict.weight, default=FIT)


def _usual_read_ms(reports: Mapping[int, pb.WorkReport]) -> int:
    """Return how long reads have taken of late on most nodes, or 0 if most have had no slow ones."""
    return median_low(report.slow_read_ms for report in reports.values()) if len(reports) > 1 else 0


def _others_ms(node_id: int, reports: Mapping[int, pb.WorkReport]) -> list[int]:
    """Return the waits of the other nodes that have work. If none has any, a node is compared with no wait."""
    return [report.p90_ms for node, report in reports.items() if node != node_id and not report.is_idle] or [0]


def _unexplained_streams(reports: Mapping[int, pb.WorkReport]) -> Iterator[_LeaderStream]:
    """Yield the streams, with their leaders, whose waits neither load nor the follower's own work explains."""
    streams = [(leader, stream) for leader, report in reports.items() for stream in report.streams]
    best_rate = max((stream.bytes_per_second for _, stream in streams if not stream.p90_ms), default=0)
    for leader, stream in streams:
        follower = reports.get(stream.follower)
        if follower is None or follower.is_overloaded or reports[leader].is_overloaded:
            continue
        is_busy = stream.bytes_per_second >= max(BUSY_BYTES_PER_SECOND, BUSY_SHARE * best_rate)
        if not is_busy and stream.p90_ms > WORSE * follower.p90_ms:
            yield leader, stream


def _at_fault(leader: int, slow: pb.StreamReport, streams: list[_LeaderStream], long_ms: int) -> int | None:
    """Return the end of a slow stream that is at fault, or None if that is not clear yet.

    It is clear if streams whose waits are comparable to its own, but not long, do not change the answer.
    """
    comparable = [(one, stream) for one, stream in streams if WORSE * stream.p90_ms > slow.p70_ms]
    long = [(one, stream) for one, stream in comparable if stream.p90_ms >= long_ms]
    node_id = _worse_end(leader, slow.follower, long)
    return node_id if node_id == _worse_end(leader, slow.follower, comparable) else None


def _worse_end(leader: int, follower: int, streams: Iterable[_LeaderStream]) -> int | None:
    """Return the end that has such streams with more nodes, or None if both have them with equally many.

    If the two have them only with each other, it is the follower, because the leader can go on without it.
    """
    peers = defaultdict[int, set[int]](set)
    for one, stream in streams:
        peers[one].add(stream.follower)
        peers[stream.follower].add(one)
    if len(peers[leader]) > len(peers[follower]):
        return leader
    return follower if len(peers[follower]) > len(peers[leader]) or len(peers[leader]) == 1 else None


def _of_stream(node_id: int, leader: int, stream: pb.StreamReport) -> Verdict:
    way = f"to broker {stream.follower}" if leader == node_id else f"from broker {leader}"
    pace = f"{stream.p70_ms / 1000:.1f} s, at {stream.bytes_per_second // 1000} KB a second"
    why = f"records {way} take {pace}: the network between them is slow or loses packets"
    return Verdict(why, SLOW_WEIGHT if leader == node_id else SLOW_FOLLOWER_WEIGHT)
