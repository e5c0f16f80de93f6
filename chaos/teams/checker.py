"""Finds the anomalies of a run with two teams, beyond those of the usual checker. Pure: it uses only the history.

The docstring of each function in CHECKS defines an anomaly. A run has no verdict unless each kind of quota has refused
`ads` with an error that names it, and `shop` has done each errand after that.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from math import inf

from penstock.chaos.backups.checker import Call
from penstock.chaos.checker.check import EXAMPLES, NAMED
from penstock.chaos.checker.verdict import Anomaly, Verdict
from penstock.chaos.history import Entry
from penstock.chaos.team_options import EXCESS, REMEDY, WORK
from penstock.chaos.workload.transactors import ABORTED
from penstock.protocol.prefix_quotas import KEYS, MEASURED_KEYS

LATE_S = 30.0
"""How long a usage that the nodes measure may go on growing beyond its quota. That is enough on a slow machine."""
OF_FAULTS = frozenset(
    {
        "OUTCOME_UNKNOWN",
        "NOT_SERVING",
        "NOT_ENOUGH_REPLICAS",
        "NOT_COORDINATOR",
        "COORDINATOR_LOAD_IN_PROGRESS",
        "_WAIT_COORD",
        "_TRANSPORT",
    }
)
"""The errors of a `team_call` that the loss of a node explains, in a run with faults. Other writes outlast a fault."""

type Finding = tuple[str, Call]
"""The message of an anomaly, and the call that shows it."""


def names_quota(message: str, prefix: str, key: str) -> bool:
    """Whether an error names this prefix and this kind of quota."""
    return repr(prefix) in message and f"{key}=" in message


@dataclass(slots=True)
class _Run:
    """What the checks need of a history."""

    teams: Entry
    calls: list[Call] = field(default_factory=list)
    """All writes that have ended, in the order of their ends."""
    got: dict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    phases: dict[str, float] = field(default_factory=dict)
    has_faults: bool = False

    def of(self, role: str) -> list[Call]:
        """Return the calls of a role. The usual workload is that of `shop`."""
        return [call for call in self.calls if call.invoke.get("role", WORK) == role]

    def failures(self, role: str) -> Iterator[Finding]:
        """Yield the calls of a role that have failed, unless a fault or the program itself explains that."""
        for call in self.of(role):
            excused = OF_FAULTS if self.has_faults and "role" in call.invoke else {ABORTED}
            if call.end["type"] != "ok" and call.end["error"] not in excused:
                yield f"{_what(call)}: {call.end['error']}: {call.end['message']}", call

    def refused_at(self, key: str) -> float:
        """Return when the quota first refused a growth that would have fitted into an unused one."""
        limit = self.teams["quotas"].get(key, 0)
        times = (
            end["time"]
            for invoke, end in self.of(EXCESS)
            if invoke.get("key") == key
            and invoke["amount"] <= limit
            and names_quota(end.get("message", ""), self.teams["prefix"], key)
        )
        return next(times, inf)


def _what(call: Call) -> str:
    return str(call.invoke.get("what", call.invoke["f"]))


def _hurt_team(run: _Run) -> Iterator[Finding]:
    """A call of `shop` has failed, or has not ended by its deadline."""
    return run.failures(WORK)


def _unserved_reader(run: _Run) -> Iterator[Finding]:
    """A group, a queue, a subscriber or the final reader of `shop` has not got a record that was acknowledged."""
    if "end" not in run.phases:
        return
    written = [call for call in run.of(WORK) if call.end["type"] == "ok" and "value" in call.invoke]
    for reader, topics in run.teams["readers"].items():
        missing = [
            one for one in written if one.invoke["topic"] in topics and one.invoke["value"] not in run.got[reader]
        ]
        if missing:
            values = ", ".join(str(call.invoke["value"]) for call in missing[:NAMED])
            yield f"{reader} has not got {len(missing)} records, such as {values}", missing[0]


def _beyond_quota(run: _Run) -> Iterator[Finding]:
    """`ads` was granted more than a quota allows. If nodes measure the usage: LATE_S after it had that much."""
    for key, limit in run.teams["quotas"].items():
        granted, reached_s = 0, inf
        for call in run.of(EXCESS):
            if call.invoke.get("key") != key or call.end["type"] != "ok":
                continue
            granted += call.invoke["amount"]
            if granted > limit and (key not in MEASURED_KEYS or call.invoke["time"] > reached_s + LATE_S):
                yield f"{_what(call)} has taken {key} to {granted}, beyond the quota of {limit}", call
                break
            if granted >= limit:
                reached_s = min(reached_s, call.end["time"])


def _stuck_team(run: _Run) -> Iterator[Finding]:
    """At its limits, `ads` could not read, commit, settle, abort or delete; or it could not grow again after that."""
    return run.failures(REMEDY)


CHECKS: Mapping[str, Callable[[_Run], Iterator[Finding]]] = {
    "hurt-team": _hurt_team,
    "unserved-reader": _unserved_reader,
    "beyond-quota": _beyond_quota,
    "stuck-team": _stuck_team,
}


def check(history: Iterable[Entry], usual: Verdict) -> Verdict:
    """Add to the verdict of the usual checker about the same history."""
    run = _read(history)
    anomalies, found = list(usual.anomalies), dict(usual.found)
    for kind, find in CHECKS.items():
        if findings := list(find(run)):
            found[kind] = len(findings)
            for message, call in _varied(findings):
                anomalies.append(Anomaly(kind, message, operations=(call.operation,)))
    counts: dict[str, dict[str, int]] = defaultdict(lambda: dict.fromkeys(("ok", "fail", "info"), 0))
    for invoke, end in run.calls:
        if "role" in invoke:
            counts[f"{invoke['role']} {invoke['what']}"][end["type"]] += 1
    all_counts, reasons = {**usual.counts, **counts}, (*usual.reasons, *_reasons(run))
    valid = False if anomalies else None if reasons else True
    return replace(usual, valid=valid, anomalies=tuple(anomalies), found=found, counts=all_counts, reasons=reasons)


def _varied(findings: list[Finding]) -> list[Finding]:
    """Return some examples. The first of each program comes before any second one."""
    seen = Counter[str]()
    turns = []
    for _, call in findings:
        turns.append(seen[_what(call)])
        seen[_what(call)] += 1
    ordered = sorted(range(len(findings)), key=turns.__getitem__)
    return [findings[index] for index in ordered[: max(EXAMPLES, len(seen))]]


def _read(history: Iterable[Entry]) -> _Run:
    lines = iter(history)
    run, invokes = _Run(next(lines)), {}
    for entry in lines:
        if entry["type"] == "invoke":
            invokes[entry["op"]] = entry
        elif entry.get("op") in invokes:
            run.calls.append(Call(invokes.pop(entry["op"]), entry))
        elif entry["f"] == "team_got":
            run.got[entry["reader"]].update(entry["values"])
        elif entry["f"] == "phase":
            run.phases[entry["name"]] = entry["time"]
        elif entry["f"] == "fault":
            run.has_faults |= entry["phase"] == "inject"
    return run


def _reasons(run: _Run) -> Iterator[str]:
    refused_s = {key: run.refused_at(key) for key in KEYS}
    if unreached := [key for key, time in refused_s.items() if time == inf]:
        yield f"no error has told the careless team that its prefix is at its quota of {', '.join(unreached)}"
    else:
        since_s, until_s = max(refused_s.values()), run.phases.get("healing", inf)
        done = {_what(one) for one in run.of(WORK) if one.invoke["time"] > since_s and one.end["time"] <= until_s}
        if undone := [what for what in run.teams["errands"] if what not in done]:
            yield f"while the careless team was at its limits, the other did not do {', '.join(undone)}"
    if not run.of(REMEDY):
        yield "the careless team has not tried to clean up"
    if "end" not in run.phases:
        yield "the run has not come to its end"
