"""Tracks broken network links between nodes, and derives the *impaired* nodes, which should not lead (rule 69).

A node is also impaired if it is "unfit": it reports that its work waits (see `vitals.judgement`), or that its metadata
lags. `shell` sends the probes.

Each probe and each answer carries its sender's report. So one working direction is enough to know what a peer has
found, and a node that nobody can call learns that it is at fault. Where both directions are dead, a third node passes
reports on. A link counts as broken only while both of its nodes are known to run: a node that has ended, is frozen or
has just started is handled by its session timeout instead. Times are monotonic ms.

`shell` keeps one probe's connection to each peer open (the "held" connection), to see whether connections last. A
"break" is a held connection that closed early. A "round" is the time within which all nodes notice a change.
Rule numbers refer to docs/internals/replication-rules.md.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from copy import copy
from typing import NamedTuple

from penstock.internal.v1 import links_pb2 as pb

LINK_WEIGHT = 840
"""The weight of a broken link. It is divisible by every number of links up to 8."""
SLOW_FOLLOWER_WEIGHT = 1_000_000
"""The weight of a node that is unfit because leaders wait for it: more than all links of a node can weigh."""
SLOW_WEIGHT = 10_000_000
"""The weight of a node that is unfit because its own work, or what it sends as a leader, waits longer than others'."""
UNFIT_WEIGHT = 1_000_000_000
"""The weight of a node that is unfit because its work hangs or its metadata lags."""
WHY_CHARACTERS = 300
DRIFT_PERCENT = 1
"""How much slower than this node's monotonic clock that of another node may run."""
FEW_PEERS = 8
"""With more peers than this, a node probes each of them less often."""
LASTING_TIMEOUTS = 3
"""A connection counts as lasting once it has been open for this many session timeouts."""
BREAKS = 3
"""After this many short-lived connections in a row, probes count as failed until one lasts twice the usual time."""


class BrokenLink(NamedTuple):
    """A link on which the caller cannot reach the callee, though both run."""

    caller: int
    callee: int
    why: str
    age_ms: int


class Verdict(NamedTuple):
    """A node's judgement of itself."""

    why: str
    """Why it cannot do its work, or an empty string if it can."""
    weight: int = UNFIT_WEIGHT


FIT = Verdict("", 0)


class UnfitNode(NamedTuple):
    """A node that reports that it cannot do its work."""

    node_id: int
    why: str
    age_ms: int
    weight: int


class _Span(NamedTuple):
    """A time in which a node has run without a pause, or in which all probes have failed."""

    first_ms: int
    last_ms: int
    why: str = ""


class LinkTable:
    """This node's own findings, and the last report of each other node. The shell calls `tick` several times a second.

    All times follow from the session timeout, so a link gets at least as much time as a node does.
    """

    def __init__(self, node_id: int, session_timeout_ms: int, now_ms: int) -> None:
        self.node_id = node_id
        self.timeout_ms = session_timeout_ms
        """The timeout of a probe. A link is broken when its probes have failed for this long."""
        self.metadata_version = 0  # the version that this node has applied, for its report
        self.work = pb.WorkReport()  # how long this node's work waits, for its report
        self._peers: frozenset[int] = frozenset()
        self._running = _Span(now_ms, now_ms)
        self._verdict = FIT
        self._unfit_ms = now_ms  # since when this node has been unfit, if it is
        self._failing: dict[int, _Span] = {}  # by peer: the time in which all probes have failed
        self._breaks: dict[int, int] = {}
        """For each peer, the number of consecutive connections that did not last."""
        self._reports: dict[int, tuple[int, pb.LinkReport]] = {}
        """The last report of each node, with the time at which it was made."""
        self._impairments: dict[int, tuple[int, int]] = {}
        """The weight of each node that is worse off than the best one, and since when it is."""

    @property
    def interval_ms(self) -> int:
        """The pause between probes of a working link. It grows with the cluster, to bound a node's probe rate."""
        # Two thirds of the timeout with up to 8 peers. With more, a node sends 12 probes per timeout in all.
        return self.timeout_ms * max(FEW_PEERS, len(self._peers)) // 12

    @property
    def probes_rarely(self) -> bool:
        """Whether the cluster is so large that the pause between probes has grown."""
        return len(self._peers) > FEW_PEERS

    @property
    def _round_ms(self) -> int:
        """Within this time all nodes notice the same change."""
        return self.interval_ms + self.timeout_ms

    # ---- events

    def tick(self, peers: Collection[int], verdict: Verdict, now_ms: int) -> None:
        """Update the impairments. `peers` are the other nodes. `verdict` says whether this node can work."""
        if self._peers != peers:
            self._peers = frozenset(peers)
            self._failing = {node: span for node, span in self._failing.items() if node in peers}
            self._breaks = {node: count for node, count in self._breaks.items() if node in peers}
            self._reports = {node: report for node, report in self._reports.items() if node in peers}
        self._running = self._own(now_ms)
        self._verdict, self._unfit_ms = verdict, self._unfit_ms if self._verdict.why else now_ms
        previous = self._impairments
        self._impairments = {
            node: (weight, previous[node][1] if node in previous else now_ms)
            for node, weight in self._weights(now_ms).items()
        }

    def on_reports(self, reports: Iterable[pb.LinkReport], now_ms: int) -> None:
        """Store the reports from a peer's probe or answer."""
        for report in reports:
            node, made_ms = report.node_id, self._made_ms(report, now_ms)
            if node in self._peers and (node not in self._reports or self._reports[node][0] <= made_ms):
                self._reports[node] = (made_ms, report)

    def on_held(self, peer: int, since_ms: int, open_for_ms: int, now_ms: int, *, is_open: bool) -> bool:
        """Note whether the held connection is still open after a successful probe. Return whether to keep holding it.

        The connection is held since `since_ms`, and was open for at most `open_for_ms`.
        A break counts only if both nodes have been running all the time, which the peer's latest report shows.
        """
        breaks = self._breaks.pop(peer, 0)
        lasting_ms = LASTING_TIMEOUTS * self.timeout_ms * (2 if breaks >= BREAKS else 1)
        if peer not in self._reports or open_for_ms >= lasting_ms:
            return False
        made_ms, report = self._reports[peer]
        if max(made_ms - report.running_ms, self._own(now_ms).first_ms) > since_ms:
            return False
        self._breaks[peer] = breaks if is_open else breaks + 1
        return is_open

    def keeps_breaking(self, peer: int) -> bool:
        """Return whether so many held connections to a peer have broken early that its probes count as failed."""
        return self._breaks.get(peer, 0) >= BREAKS

    def on_probed(self, peer: int, sent_ms: int, now_ms: int, failure: str) -> bool:
        """Record a probe's result. Return whether the link has just broken or recovered, which the peers must learn."""
        previous = self._failing.pop(peer, None)
        if not failure and self.keeps_breaking(peer):
            failure = "connections break within seconds"
        if not failure or peer not in self._peers:
            return previous is not None and previous.last_ms - previous.first_ms >= self.timeout_ms
        span = self._failing[peer] = _Span(previous.first_ms if previous else sent_ms, now_ms, failure[:WHY_CHARACTERS])
        # The link has just broken if this probe is the one that makes the failures last a whole timeout.
        return (previous.last_ms - previous.first_ms if previous else 0) < self.timeout_ms <= now_ms - span.first_ms

    # ---- queries

    def reports_for(self, peer: int, now_ms: int) -> list[pb.LinkReport]:
        """Return what to tell a peer: this node's report, and those of the nodes that the peer cannot call."""
        reports = [self._report(now_ms)]
        for link in self._reports[peer][1].failing if peer in self._reports else ():
            if link.node_id in self._reports and now_ms - self._reports[link.node_id][0] <= 2 * self._round_ms:
                made_ms, report = self._reports[link.node_id]
                reports.append(copy(report))
                reports[-1].age_ms = now_ms - made_ms
        return reports

    def running(self, now_ms: int) -> Collection[int]:
        """Return the nodes that any node has heard from recently, fenced or not."""
        return self._fresh(now_ms).keys()

    def silences_ms(self, now_ms: int) -> dict[int, int]:
        """Return how long ago each node was last known to run."""
        return {node: now_ms - made_ms for node, (made_ms, _) in self._reports.items()} | {self.node_id: 0}

    def running_since_ms(self, now_ms: int) -> int:
        """Return since when this node has run without a pause."""
        return self._own(now_ms).first_ms

    def reached(self, now_ms: int) -> dict[int, int]:
        """Return the peers that were heard within a round and have no broken link with this node.

        Each has the time since which it has run without a pause.
        """
        cut_off = {node for link in self._broken(now_ms) if self.node_id in link[:2] for node in link[:2]}
        return {
            node: made_ms - report.running_ms
            for node, (made_ms, report) in self._reports.items()
            if now_ms - made_ms <= self._round_ms and node not in cut_off
        }

    def work_reports(self, now_ms: int) -> dict[int, pb.WorkReport]:
        """Return how long the work of each running node waits."""
        return {self.node_id: self.work} | {
            node: report.work
            for node, (made_ms, report) in self._reports.items()
            if now_ms - made_ms <= 2 * self._round_ms
        }

    def failures(self, now_ms: int) -> dict[int, dict[int, str]]:
        """Return for each running node the peers whose last probe has failed, and why."""
        fresh = self._fresh(now_ms)
        return {node: {link.node_id: link.why for link in report.failing} for node, (_, report) in fresh.items()}

    def broken(self, now_ms: int) -> list[BrokenLink]:
        """Return the links that have been broken for so long that all nodes have noticed it."""
        return [link for link in self._broken(now_ms) if link.age_ms >= self.timeout_ms + self._round_ms]

    def unfit(self, now_ms: int) -> list[UnfitNode]:
        """Return the nodes that cannot do their work."""
        return [
            UnfitNode(
                node,
                report.unfit,
                now_ms - made_ms + report.unfit_ms,
                report.unfit_weight or UNFIT_WEIGHT,
            )
            for node, (made_ms, report) in self._fresh(now_ms).items()
            if report.unfit
        ]

    def impairments(self, now_ms: int) -> dict[int, int]:
        """Return the nodes that should give way to others, each with a weight: the higher, the worse.

        A node's weight is that of its broken links, minus that of the best node. A link weighs less the more broken
        links its other end has, because that end is then more likely at fault. So a node that is cut off from all
        others is the only impaired one, while a single broken link impairs both its ends. Nodes notice a change
        one after the other, so a difference counts only when it has lasted for a round.
        """
        return {
            node: weight
            for node, (weight, since_ms) in self._impairments.items()
            if weight >= SLOW_FOLLOWER_WEIGHT or now_ms - since_ms >= self._round_ms
        }

    def unfit_nodes(self) -> list[int]:
        """Return the nodes that could not do their work at the last tick."""
        return [node for node, (weight, _) in self._impairments.items() if weight >= SLOW_FOLLOWER_WEIGHT]

    def doubted(self, now_ms: int) -> dict[int, int]:
        """Return the impairments, plus the nodes that are about to be impaired, with weight 0."""
        return dict.fromkeys(self._impairments, 0) | self.impairments(now_ms)

    def confirmed_version(self) -> int:
        """Return a metadata version that two other nodes have applied. One alone may be the broken one."""
        # The second highest version, or 0 if fewer than two nodes have reported.
        return [0, 0, *sorted(report.metadata_version for _, report in self._reports.values())][-2]

    # ---- internals

    def _own(self, now_ms: int) -> _Span:
        """Return the time for which this node has run without a pause. A long gap between ticks begins a new one."""
        was_frozen = now_ms - self._running.last_ms > self.timeout_ms // 2
        return _Span(now_ms if was_frozen else self._running.first_ms, now_ms)

    def _made_ms(self, report: pb.LinkReport, now_ms: int) -> int:
        """Return when a report was made.

        Its age lacks the time on the way, so it would get younger each time that it is passed on, or while it waits
        for a frozen node. Such a report is dated from the known one instead, by how much longer its node has run.
        """
        made_ms = now_ms - report.age_ms
        if report.node_id not in self._reports:
            return made_ms
        known_ms, known = self._reports[report.node_id]
        # No way takes two rounds. A report that seems so much newer is, even if its node's clock has stood still.
        was_passed_on = report.age_ms > 0 and made_ms - known_ms <= 2 * self._round_ms
        may_have_waited = now_ms - self._own(now_ms).first_ms < self.timeout_ms
        longer_ms = report.running_ms - known.running_ms
        is_of_next_run = longer_ms != 0 and made_ms - report.running_ms > known_ms
        if is_of_next_run or not (was_passed_on or may_have_waited):
            return made_ms
        return min(made_ms, known_ms + longer_ms * (100 + DRIFT_PERCENT) // 100)

    def _report(self, now_ms: int) -> pb.LinkReport:
        report = pb.LinkReport(
            node_id=self.node_id,
            running_ms=now_ms - self._own(now_ms).first_ms,
            metadata_version=self.metadata_version,
            work=self.work,
        )
        if self._verdict.why:
            report.unfit, report.unfit_weight = self._verdict
            report.unfit_ms = now_ms - self._unfit_ms
        for node, span in self._failing.items():
            report.failing.add(
                node_id=node, why=span.why, first_ms=now_ms - span.first_ms, last_ms=now_ms - span.last_ms
            )
        return report

    def _fresh(self, now_ms: int) -> dict[int, tuple[int, pb.LinkReport]]:
        """Return the reports of the last two rounds, this node's included, each with the time at which it was made."""
        known = self._reports | {self.node_id: (now_ms, self._report(now_ms))}
        return {node: known[node] for node in sorted(known) if now_ms - known[node][0] <= 2 * self._round_ms}

    def _broken(self, now_ms: int) -> list[BrokenLink]:
        """Return the links whose probes have failed for a whole timeout during which both ends were running."""
        if not self._failing and not any(report.failing for _, report in self._reports.values()):
            return []
        fresh, links = self._fresh(now_ms), []
        runs = {node: _Span(made_ms - report.running_ms, made_ms) for node, (made_ms, report) in fresh.items()}
        for caller, (made_ms, report) in fresh.items():
            for link in report.failing:
                if link.node_id in runs:
                    # In a report, `first_ms` and `last_ms` are ages, counted back from when it was made.
                    spans = (_Span(made_ms - link.first_ms, made_ms - link.last_ms), runs[caller], runs[link.node_id])
                    first_ms, last_ms = max(span.first_ms for span in spans), min(span.last_ms for span in spans)
                    if last_ms - first_ms >= self.timeout_ms:
                        links.append(BrokenLink(caller, link.node_id, link.why, now_ms - first_ms))
        return sorted(links)

    def _weights(self, now_ms: int) -> dict[int, int]:
        pairs = {frozenset(link[:2]) for link in self._broken(now_ms)}
        counts, weights = Counter(node for pair in pairs for node in pair), Counter[int]()
        for one, other in sorted(map(sorted, pairs)):
            weights.update({one: LINK_WEIGHT // counts[other], other: LINK_WEIGHT // counts[one]})
        # Subtract the best node's weight. Only nodes that run steadily count for that: one that has just ended or
        # started shows no broken links, and would wrongly seem to be the best.
        if weights:
            steady_weights = (
                weights[node]
                for node, (made_ms, report) in self._fresh(now_ms).items()
                if now_ms - made_ms <= self._round_ms <= report.running_ms
            )
            weights.subtract(dict.fromkeys(weights, min(steady_weights, default=max(weights.values()))))
        if self._verdict.why or any(report.unfit for _, report in self._reports.values()):
            weights = +weights + Counter({node.node_id: node.weight for node in self.unfit(now_ms)})
        return +weights  # the unary plus drops weights of zero or less
