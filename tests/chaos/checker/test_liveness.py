"""Health and lasting faults: a history for each anomaly and for what only looks like one, and mutants of the checks."""

import inspect
import json
from dataclasses import dataclass, field, replace
from types import SimpleNamespace

import pytest

from penstock.chaos.checker import KINDS, course, facts, liveness
from penstock.chaos.checker.ingest import ingest
from penstock.chaos.run import judge
from penstock.chaos.status import summary

pytestmark = pytest.mark.long


@dataclass(frozen=True)
class Story:
    """A run in which everybody does something each second. Ranges are seconds. As it is, all goes as it should."""

    lasting: bool = True
    fault: range = range(20, 110)
    effect: dict = field(default_factory=dict)
    hit: bool = True
    second_fault: range = range(0)
    end: int = 240
    refused: range = range(20, 30)
    """The writes that begin then fail."""
    waiting: range = range(0)
    """The writes that begin then end with it."""
    rare: int = 1
    """Seconds from one write to the next."""
    idle: range = range(0)
    acks: str = "all"
    frozen: range = range(0)
    """The runner stands still."""
    red: range = range(22, 112)
    reason: str = "UNDER_REPLICATED"
    unnamed: range = range(0)
    askers: range = range(1_000)
    """When node 2 answers."""
    uncommitted: range = range(0)
    """The group commits the same offset."""
    aborted: range = range(0)
    """The transactions that begin then fail."""
    unsettled: range = range(0)
    """The worker of Kafka settles nothing; the other one does."""
    unread: range = range(0)
    """The rereader gets no records."""
    flaps: range = range(0)
    elections: range = range(0)
    out_of_sync: range = range(23, 112)
    not_leading: range = range(23, 125)

    def write(self, folder):
        lines = [(0, "runner", "info", "phase", {"name": "warm-up", "lasting": self.lasting}), *self._faults()]
        lines += [(0, "c1/member1.0", "ok", "group_joined", {"group": "g", "commits": "manual", "topics": ["t"]})]
        queue = {"queue": "q", "topics": [], "max_deliveries": 3, "ordered": False, "lease_s": 5}
        lines += [(0, "c1/pool1.0", "ok", "queue", queue)]
        for at in (at for at in range(1, self.end) if at not in self.frozen):
            lines += [*self._send(at), *self._consume(at), *self._transact(at), *self._observe(at)]
        path = folder / "history.jsonl"
        with path.open("w") as file:
            for at, process, kind, f, fields in sorted(lines, key=lambda line: line[0]):
                print(json.dumps({"time": at, "process": process, "type": kind, "f": f, **fields}), file=file)
        return path

    def _faults(self):
        fields = {"fault": "cut", "detail": "cut", "nodes": [3], "majority": True, "hit": self.hit} | self.effect
        for number, span in enumerate((self.fault, self.second_fault)):
            phases = {"inject": span.start, "injected": span.start, "heal": span.stop, "healed": span.stop}
            for phase, at in phases.items() if span else ():
                yield at, "nemesis", "info", "fault", {"id": number, "phase": phase, **fields}

    def _send(self, at):
        if at in self.idle or at % self.rare:
            return
        process, ends = f"c1/send1.{at}", self.waiting.stop if at in self.waiting else at
        asked = {"topic": "t", "partition": 0, "value": at, "acks": self.acks, "idempotent": True}
        yield at, process, "invoke", "send", {"op": at, **asked}
        kind = "info" if at in self.refused else "ok"
        yield ends, process, kind, "send", {"op": at, "offset": at, "leader_epoch": 0}

    def _transact(self, at):
        op, process = 1_000 + at, f"c1/transact1.{at}"
        yield at, process, "invoke", "transaction", {"op": op, "writes": [["x", 0, op]]}
        ended = {"op": op, "asked": at, "offsets": [at], "leader_epochs": [0]}
        yield at, process, "fail" if at in self.aborted else "ok", "transaction", ended

    def _consume(self, at):
        offsets = [["t", 0, self.uncommitted.start if at in self.uncommitted else at]]
        yield at, "c1/member1.0", "invoke", "group_commit", {"op": -at, "group": "g", "at": at, "offsets": offsets}
        yield at, "c1/member1.0", "ok", "group_commit", {"op": -at}
        if at not in self.unread:
            read = {"topic": "t", "partition": 0, "from": 0, "to": 0, "records": []}
            yield at, "c1/reread1.0", "ok", "poll", {"began": at, "isolation": "read_uncommitted", "reads": [read]}
        for worker in ("c1/worker1.0", "kafka/worker2.0"):
            common = {"queue": "q", "at": at, "began": at, "op": at, "take": at, "lease_s": 5, "client": "stub"}
            result = "lost" if at in self.unsettled and "kafka" in worker else "ok"
            yield at, worker, "ok", "take", {"jobs": [["t", 0, at, at, 1]], **common}
            yield at, worker, "invoke", "settle", {"settlements": [[at, "t", 0, at, "done", 0]], **common}
            yield at, worker, "ok", "settle", {"results": [result], **common}

    def _observe(self, at):
        is_red = at in self.red
        for node in (1, 2, 3) if at in self.askers else (1, 3):
            named = [3] if is_red and node != 3 and at not in self.unnamed else []
            said = {"healthy": not is_red, "reasons": [self.reason] * is_red, "named": named}
            yield at, f"observer/health{node}.0", "ok", "health", {"node": node, "began": at, **said}
        epoch = sum(one <= at for one in self.flaps)
        isr = [1, 2] if at in self.out_of_sync else [1, 2, 3]
        row = ["t", "id", 0, 1 if at in self.not_leading else 3, 0, epoch, isr, [], [3, 1, 2]]
        controller = 1 + sum(one <= at for one in self.elections) % 2
        view = {"node": 1, "version": at, "hash": None, "began": at, "controller": controller, "partitions": [row]}
        yield at, "observer/node1.0", "ok", "view", view
        yield at, "observer/node3.0", "ok", "view", view | {"node": 3, "version": 0, "controller": 3}


NEVER = range(0)
GREEN = Story(lasting=False, refused=range(20, 70), red=NEVER)
RED = Story(lasting=False, red=range(22, 200))
HUNG = Story(effect={"fault": "hang-location", "nodes": []}, reason="TIER_UNREADABLE")
STOPPED = Story(
    lasting=False,
    fault=range(20, 25),
    effect={"fault": "stop-all", "majority": False},
    refused=range(20, 120),
    red=range(22, 120),
    flaps=range(20, 120, 30),
)
STORIES = {
    "all goes well": (Story(), ""),
    "green while writes fail": (GREEN, "false-green"),
    "green while a write waits": (replace(GREEN, refused=NEVER, waiting=range(20, 70)), "false-green"),
    "green while rare writes wait": (replace(GREEN, refused=NEVER, waiting=range(20, 70), rare=10), "false-green"),
    "green while writes fail to the end": (replace(GREEN, end=70), "false-green"),
    "green for less than the bound": (replace(GREEN, red=range(49, 110)), ""),
    "green just before the client goes on": (replace(GREEN, refused=range(20, 53)), ""),
    "green while the client is cut off": (replace(GREEN, effect={"cut_hosts": ["c1"]}), ""),
    "green while another client is cut off": (replace(GREEN, effect={"cut_hosts": ["c2"]}), "false-green"),
    "green after the runner stood still": (replace(GREEN, waiting=range(20, 70), frozen=range(25, 55)), ""),
    "green while the client asks for nothing": (replace(GREEN, idle=range(25, 55)), ""),
    "green while the client wants no answers": (replace(GREEN, acks="none"), ""),
    "red in a calm cluster": (RED, "false-red"),
    "red for a minute after the fault": (replace(RED, red=range(22, 175)), ""),
    "red for a moment": (replace(RED, red=range(200, 205)), ""),
    "red after an ISR has changed": (replace(RED, flaps=range(150, 151)), ""),
    "red after an election": (replace(RED, elections=range(150, 151)), ""),
    "a node ends of damage": (Story(lasting=False, effect={"unrepaired": "node 3 ended"}), "no-repair"),
    "writes fail": (Story(refused=range(20, 55)), "no-progress"),
    "writes fail, but mostly after the repair": (Story(refused=range(100, 135), red=range(22, 140)), ""),
    "writes fail without a majority": (Story(refused=range(20, 55), effect={"majority": False}), ""),
    "writes fail in another scenario": (Story(refused=range(20, 55), lasting=False), ""),
    "a writer is silent after a full stop": (STOPPED, "silent-writer"),
    "a writer goes on within a minute of a full stop": (replace(STOPPED, refused=range(20, 84)), ""),
    "a writer is silent, but the cluster stops again meanwhile": (replace(STOPPED, second_fault=range(70, 75)), ""),
    "a group stands still": (Story(uncommitted=range(60, 95)), "no-progress"),
    "a group stands still to the end": (Story(uncommitted=range(60, 240)), "no-progress"),
    "the workers of one protocol stand still": (Story(unsettled=range(60, 95)), "no-progress"),
    "transactions stand still": (Story(aborted=range(60, 95)), "no-progress"),
    "a rereader stands still": (Story(unread=range(60, 95)), "no-progress"),
    "a rereader stands still while a location hangs": (replace(HUNG, unread=range(60, 95)), ""),
    "an ISR flaps": (Story(flaps=range(20, 110, 5)), "no-rest"),
    "controllers take turns": (Story(elections=range(20, 110, 5)), "no-rest"),
    "an ISR flaps at first": (Story(flaps=range(20, 54)), ""),
    "health once names nobody": (Story(unnamed=range(80, 81)), "fault-not-named"),
    "health names nobody at first": (Story(unnamed=range(20, 49)), ""),
    "health names nobody for a fault without effect": (Story(unnamed=range(240), hit=False), ""),
    "health names a location that hangs": (HUNG, ""),
    "health gives another reason for it": (replace(HUNG, reason="TIER_NOT_SAVED"), "fault-not-named"),
    "health is green while it hangs": (replace(HUNG, red=range(22, 100)), "fault-not-named"),
    "a sound node does not answer": (Story(askers=range(20)), "fault-not-named"),
    "the node stays out of sync": (Story(out_of_sync=range(23, 235)), "no-return"),
    "the node leads no more": (Story(not_leading=range(23, 240)), "no-return"),
    "the run ends before the node is back": (Story(not_leading=range(23, 240), end=200), ""),
    "another fault comes before it is back": (Story(not_leading=range(23, 240), second_fault=range(150, 155)), ""),
}
MUTANTS = [
    (course, 'and entry.get("acks") != "none"', "", "green while the client wants no answers"),
    (course, "not self._pending[who] and now", "now", "green while rare writes wait"),
    (course, ">= GAP_S:", "> 999:", "green while the client asks for nothing"),
    (course, "now if is_served else since", "now", "green while writes fail"),
    (course, "self.pauses.append(now)", "pass", "green after the runner stood still"),
    (course, ' and entry["version"] > self._version', "", "all goes well"),
    (course, "self._is_lasting and ", "", "writes fail in another scenario"),
    (course, " | (set(replicas[:1]) - {leader})", "", "the node leads no more"),
    (course, "(set(replicas) - set(isr)) | ", "", "the node stays out of sync"),
    (
        liveness,
        ' and one["time"] + GAP_S <= ended',
        ' and one["time"] <= ended',
        "green just before the client goes on",
    ),
    (liveness, "host_of(who) in fault.cut_hosts", "False", "green while the client is cut off"),
    (liveness, "host_of(who) in fault.cut_hosts", "fault.cut_hosts", "green while another client is cut off"),
    (liveness, "- since) >= BOUND_S", "- since) >= 0", "green for less than the bound"),
    (liveness, "end + CALM_S", "end", "red for a minute after the fault"),
    (liveness, ">= RED_S", ">= 0", "red for a moment"),
    (liveness, ", *(at for at, _ in course.changes)", "", "red after an ISR has changed"),
    (liveness, "min(until, ended)", "until", "writes fail, but mostly after the repair"),
    (liveness, "setdefault(commit.offset,", "setdefault(commit.op,", "a group stands still"),
    (liveness, " if fault.nodes else ()", "", "a rereader stands still while a location hangs"),
    (liveness, ", inf]", "]", "a group stands still to the end"),
    (liveness, ', f"host {host_of(one.worker)}"', ",", "the workers of one protocol stand still"),
    (liveness, "<= judged_s", "", "an ISR flaps at first"),
    (liveness, "not all(named)", "not any(named)", "health once names nobody"),
    (liveness, "not named or ", "", "a sound node does not answer"),
    (liveness, ".difference(fault.nodes)", "", "all goes well"),
    (liveness, " and fault.hit", "", "health names nobody for a fault without effect"),
    (liveness, " and fault.no_majority_from is None", "", "writes fail without a majority"),
    (liveness, "max(since, stop.healed)", "since", "a writer goes on within a minute of a full stop"),
    (liveness, "min(until, next_fault)", "until", "a writer is silent, but the cluster stops again meanwhile"),
    (liveness, "if is_calm and ", "if ", "another fault comes before it is back"),
    (liveness, 'one["time"] >= due', "True", "the run ends before the node is back"),
]
"""A module, a piece of its code and what replaces it, and the story that is then judged wrongly."""


def found(path, module=liveness):
    read = ingest(path)
    checks = [one() for one in vars(module).values() if isinstance(one, type) and hasattr(one, "find")]
    assert {one.kind for one in checks} <= set(KINDS)
    return " ".join(one.kind for one in checks if any(one.find(read)))


@pytest.mark.parametrize("name", STORIES)
def test_a_history_has_exactly_its_anomalies(name, tmp_path):
    story, kind = STORIES[name]
    assert found(story.write(tmp_path)) == kind


@pytest.mark.parametrize(("module", "code", "broken", "name"), MUTANTS, ids=[one[1] for one in MUTANTS])
@pytest.mark.deliberate_bug
def test_a_mutant_judges_a_history_wrongly(module, code, broken, name, *, tmp_path, monkeypatch):
    source, names = inspect.getsource(module), {}
    assert source.count(code) == 1
    exec(source.replace(code, broken), names)
    if module is course:
        monkeypatch.setattr(facts, "Course", names["Course"])
    story, kind = STORIES[name]
    assert found(story.write(tmp_path), liveness if module is course else SimpleNamespace(**names)) != kind


def test_the_summary_shows_what_health_said_and_what_was_wrong(tmp_path):
    replace(GREEN, end=80, red=range(5)).write(tmp_path)
    told = " ".join(summary(judge(tmp_path), {}).split())
    assert "Health: 225 healthy, 12 UNDER_REPLICATED" in told
    assert "false-green: node 1 said healthy when c1/send1 on t-0 had waited for 30 s" in told
