"""Checks liveness: health reports must be true, and the cluster must keep working during a lasting fault.

Some scenarios leave each fault active for a long time: it is "lasting". `facts.course` is the run's timeline.
Its `answers` are health reports, each asked for at "began" and received at "time". Its `stalls` map a waiting writer
and the start of its wait to the end. Its `pauses` are the times at which the history went on after more than GAP_S
without a line: the runner, which writes it, was stuck. BOUND_S is how long a fault may keep clients from progress.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import groupby, pairwise
from math import inf
from typing import ClassVar

from penstock.chaos.checker.course import BOUND_S, GAP_S
from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.verdict import Anomaly, Operation
from penstock.chaos.checker.writes import OK
from penstock.chaos.history import Entry, host_of
from penstock.chaos.measure.windows import Fault

CALM_S, RED_S, RETURN_S = 60.0, 10.0, 120.0
"""When the cluster counts as calm; how long a false alarm may last; how long a healed node may take to be back."""
RECONNECT_S = 60.0
"""How long a writer may take to go on after a stop of the cluster, from the start of its nodes."""
CHANGES_A_MINUTE = 6
REASONS = {"kill-backup": "TIER_NOT_SAVED", "fail-location": "TIER_UNREADABLE", "hang-location": "TIER_UNREADABLE"}
"""For each lasting fault that affects no node: the problem that a health report must list."""


class FalseGreen:
    """A node reports itself healthy for GAP_S, although a client's writes to a partition have failed for BOUND_S.

    The time starts again after the client's host was cut off, and after the runner itself has stalled.
    """

    kind: ClassVar[str] = "false-green"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        course = facts.course
        for (who, began), ended in course.stalls.items():
            excused_periods = [
                (fault.inject, fault.healed) for fault in course.faults.result() if host_of(who) in fault.cut_hosts
            ]
            excused_periods += [(at - GAP_S, at) for at in course.pauses]
            for one in (one for one in course.answers if one["healthy"] and one["time"] + GAP_S <= ended):
                since = max([began, *(end for start, end in excused_periods if start <= one["time"] + GAP_S)])
                if (waited_s := one["began"] - since) >= BOUND_S:
                    yield _report_anomaly(self.kind, one, f"healthy when {who} had waited for {waited_s:.0f} s")
                    break


class FalseRed:
    """A node reports a problem for RED_S, after CALM_S without a fault or a change of a leader or an ISR."""

    kind: ClassVar[str] = "false-red"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        course = facts.course
        disturbances = [(fault.inject, fault.healed) for fault in course.faults.result()]
        disturbances += [(at, at) for at in {0.0, *course.pauses, *(at for at, _ in course.changes)}]

        def judged(report: Entry) -> tuple[int, bool]:
            """Return the report's node, and whether the report is a false alarm."""
            is_clear_of_each = (end + CALM_S < report["began"] or report["time"] < start for start, end in disturbances)
            return report["node"], not report["healthy"] and all(is_clear_of_each)

        for (_, is_false), streak in groupby(sorted(course.answers, key=lambda report: report["node"]), judged):
            first, *rest = streak
            if is_false and rest and (red_s := rest[-1]["began"] - first["time"]) >= RED_S:
                yield _report_anomaly(
                    self.kind, first, f"{', '.join(first['reasons'])} for {red_s:.0f} s in a calm cluster"
                )


class NoProgress:
    """Under a lasting fault, a writer, a rereader, a group, transactions or workers stand still for over BOUND_S."""

    kind: ClassVar[str] = "no-progress"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for fault, began, ended in _lasting(facts):
            rereads = _between(facts.course.rereads) if fault.nodes else ()  # a tier that is away does stop them
            for (who, since), until in (*facts.course.stalls.items(), *_between_steps(facts), *rereads):
                if (waited_s := min(until, ended) - max(since, began)) > BOUND_S:
                    yield _fault_anomaly(self.kind, fault, f"{who} made no progress for {waited_s:.0f} s")


class NoRest:
    """Once a fault has lasted BOUND_S, the controller or a partition's leader or ISR exceeds CHANGES_A_MINUTE."""

    kind: ClassVar[str] = "no-rest"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for fault, began, ended in _lasting(facts):
            judged_s = ended - began - BOUND_S
            for what, count in Counter(
                what for at, what in facts.course.changes if 0 <= ended - at <= judged_s
            ).items():
                if count > CHANGES_A_MINUTE * max(1.0, judged_s / 60):
                    yield _fault_anomaly(self.kind, fault, f"{what} changed {count} times in the last {judged_s:.0f} s")


class FaultNotNamed:
    """After a fault has lasted BOUND_S, a working node never reports its health, or reports it without the fault."""

    kind: ClassVar[str] = "fault-not-named"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for fault, began, ended in _lasting(facts):
            reports = [one for one in facts.course.answers if began + BOUND_S <= one["began"] and one["time"] <= ended]
            for node in sorted({one["node"] for one in facts.course.answers}.difference(fault.nodes)):
                named = [_names_fault(one, fault) for one in reports if one["node"] == node]
                if not named or not all(named):
                    yield _fault_anomaly(
                        self.kind, fault, f"node {node} named it in {sum(named)} of {len(named)} answers"
                    )


class NoReturn:
    """RETURN_S after a lasting fault, with no other since, its nodes have not regained their ISRs and leaderships."""

    kind: ClassVar[str] = "no-return"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        course = facts.course
        for fault, _, ended in _lasting(facts):
            due = fault.healed + RETURN_S
            is_calm = not any(ended < other.inject < due for other in course.faults.result())
            # `short` has, over time, the nodes that are outside an ISR, or are preferred leaders that do not lead.
            lagging_sets = [lagging for at, lagging in course.short if at <= ended][-1:]
            lagging_sets += [lagging for at, lagging in course.short if ended < at <= due]
            is_back = any(lagging.isdisjoint(fault.nodes) for lagging in lagging_sets)
            if is_calm and not is_back and any(one["time"] >= due for one in course.answers):
                yield _fault_anomaly(
                    self.kind, fault, f"the node lacked its share for {RETURN_S:.0f} s after the repair"
                )


class NoRepair:
    """A node exits or some damage stays unrepaired, although each damaged batch still had an intact copy."""

    kind: ClassVar[str] = "no-repair"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return (
            _fault_anomaly(self.kind, one, one.unrepaired) for one in facts.course.faults.result() if one.unrepaired
        )


class SilentWriter:
    """After a stop of the whole cluster, a writer gets no acknowledgement for RECONNECT_S without a further fault."""

    kind: ClassVar[str] = "silent-writer"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        faults = facts.course.faults.result()
        for stop in (one for one in faults if one.fault == "stop-all"):
            next_fault = min((one.inject for one in faults if one.healed > stop.healed), default=inf)
            for (who, since), until in facts.course.stalls.items():
                if (silent_s := min(until, next_fault) - max(since, stop.healed)) > RECONNECT_S:
                    yield _fault_anomaly(self.kind, stop, f"{who} then wrote nothing for {silent_s:.0f} s")


def _lasting(facts: Facts) -> Iterator[tuple[Fault, float, float]]:
    """Return each long fault that had an effect and left a majority, with when it was in effect and healing began."""
    for fault in facts.course.faults.result():
        began, ended = fault.injected or inf, facts.course.repairs.get(fault.id, 0.0)
        if ended - began > BOUND_S + RED_S and fault.hit and fault.no_majority_from is None:
            yield fault, began, ended


def _names_fault(answer: Entry, fault: Fault) -> bool:
    return REASONS.get(fault.fault) in answer["reasons"] or not set(answer["named"]).isdisjoint(fault.nodes)


def _between_steps(facts: Facts) -> Iterator[tuple[tuple[str, float], float]]:
    """Return the times in which groups and transactions committed nothing new, and workers settled no job.

    Each is ((who, start), end).
    """
    progress_times: dict[str, dict[object, float]] = defaultdict(dict)
    for commit in (commit for commit in facts.groups.commits if commit.outcome == OK):
        who = f"group {facts.groups.groups[commit.share.group]} on {facts.spots[commit.share.spot]}"
        progress_times[who].setdefault(commit.offset, commit.completed)
    for transaction in (one for one in facts.transactions.every if one.outcome == OK):
        program = facts.processes[transaction.process].rpartition(".")[0]
        progress_times[f"the transactions of {program}"][transaction.op] = transaction.asked
    for queue in facts.queues:
        for one in (one for deliveries in queue.deliveries.values() for one in deliveries):
            for where in (facts.spots[one.job.spot], f"host {host_of(one.worker)}"):
                progress_times[f"queue {queue.name} on {where}"] |= {
                    settlement.op: settlement.answered for settlement in one.settlements if settlement.result == "ok"
                }
    return _between({who: times.values() for who, times in progress_times.items()})


def _between(progress_times: Mapping[str, Iterable[float]]) -> Iterator[tuple[tuple[str, float], float]]:
    return (
        ((who, since), until)
        for who, times in progress_times.items()
        for since, until in pairwise([0.0, *sorted(times), inf])
    )


def _report_anomaly(kind: str, answer: Entry, what: str) -> Anomaly:
    operation = Operation(f"line {answer['line']}: health", answer["began"], answer["time"])
    return Anomaly(kind, f"node {answer['node']} said {what}", operations=(operation,))


def _fault_anomaly(kind: str, fault: Fault, what: str) -> Anomaly:
    operation = Operation(f"fault {fault.id}: {fault.fault}", fault.inject, fault.healed)
    return Anomaly(kind, f"{fault.detail}; {what}", operations=(operation,))
