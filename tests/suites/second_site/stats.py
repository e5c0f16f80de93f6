"""Holds what the commands say before a loss against both sites, while programs run."""

import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.suites.applications.harness import WAIT_TIMEOUT_S, Harness
from tests.suites.applications.judge import complaint
from tests.suites.move.manual import ManualPage
from tests.suites.second_site.events import Events, Partition
from tests.suites.second_site.judge import Statement
from tests.suites.second_site.sites import Answer, Operator, Site

MANUAL = ManualPage((Path(__file__).parents[3] / "docs" / "second-site.md").read_text(encoding="utf-8"))
STATUS = MANUAL.command("status")
REFUSED, UNHEALTHY = 1, 10
SHORT_WAIT_S = 1.0


def statements(answer: Answer, slack_s: float) -> dict[Partition, Statement]:
    """Read the output of `promote --force`."""
    return {
        (row["topic"], row["partition"]): Statement(row["end"], _time_ns(answer, row["complete_ms"], slack_s))
        for row in answer.document["partitions"]
    }


def _time_ns(answer: Answer, ago_ms: int | None, slack_s: float) -> int | None:
    return None if ago_ms is None else answer.began_ns - round(1e6 * ago_ms + 1e9 * slack_s)


def _rows(answer: Answer) -> dict[Partition, Any]:
    topics = answer.document["topics"]
    return {(topic["topic"], row["partition"]): row for topic in topics for row in topic["by_partition"]}


def _outside(what: str, low: int, said: int, high: int) -> list[str]:
    return [] if low <= said <= high else [f"{what} is {said}, but the truth was from {low} to {high}"]


class Stats:
    """Each method runs a command and notes results. The truth is read before it and after it."""

    def __init__(
        self, harness: Harness, operator: Operator, sites: tuple[Site, Site], events: Events, slack_s: float
    ) -> None:
        """`sites`: the source, at which all programs run by now, and the target."""
        self._harness = harness
        self._operator = operator
        self._source, self._target = sites
        self._events = events
        self._since_ns = time.monotonic_ns()
        self._slack_s = slack_s

    def dry_run(self, groups: list[str]) -> None:
        """Before the mirror runs."""
        before = sum(self._source.ends().values())
        said = self._operator.run(MANUAL.command("run", "--dry-run"), 0).document
        wrong = _outside("`records`", before, said["records"], sum(self._source.ends().values()))
        self._harness.check("dry-run.counts", wrong + complaint("not named", sorted({*groups} - {*said["groups"]})))

    def wait(self) -> None:
        """All that the source had is here afterwards."""
        there = self._source.ends()
        self._operator.run([*STATUS, "--wait"], 0)
        here = self._target.ends()
        self._harness.check("wait.has-all", complaint("behind", [at for at, end in there.items() if here[at] < end]))

    def all_others(self, held: Mapping[Partition, int]) -> None:
        """`held`: where a transaction is open that the mirror cannot pass, and an end that the source had behind it."""
        if held:
            self._harness.wait("status.names-the-transaction", lambda: list(self._unnoticed(held)))
        self._status(held)
        self._check()
        self._forced(held)
        promote = [*MANUAL.command("promote", "--all"), "--dry-run", f"--quiet-time={WAIT_TIMEOUT_S:g}"]
        reasons = self._operator.run(promote, REFUSED).document["reasons"]
        if held:
            is_named = any("transaction" in one for one in reasons)
            self._harness.check("promote.names-the-transaction", [] if is_named else reasons)
            self._operator.run([*STATUS, "--wait"], UNHEALTHY, REFUSED, timeout_s=SHORT_WAIT_S)  # or a call times out

    def _status_rows(self) -> tuple[Answer, dict[Partition, Any]]:
        answer = self._operator.run([*STATUS, "--partitions"], 0, UNHEALTHY)  # a busy machine may stall the mirror
        return answer, _rows(answer)

    def _unnoticed(self, held: Mapping[Partition, int]) -> Iterator[str]:
        _, rows = self._status_rows()
        for at, end in held.items():
            if rows[at]["source_end"] < end or "transaction" not in (rows[at]["problem"] or ""):
                yield f"the source has {end} offsets in {at}: {rows[at]}"

    def _status(self, held: Mapping[Partition, int]) -> None:
        answer, rows = self._status_rows()
        here, there, wrong = self._target.ends(), self._source.ends(), []
        for at, row in rows.items():
            wrong += _outside(f"`end` of {at}", 0, row["end"], here[at])
            if row["behind_records"] is None:  # the report is overdue, so nothing is claimed
                continue
            counted = row["end"] + row["behind_records"]
            wrong += _outside(f"`end` + `behind_records` of {at}", held.get(at, 0), counted, there[at])
        said = {at: Statement(here[at], _time_ns(answer, row["behind_ms"], self._slack_s)) for at, row in rows.items()}
        self._harness.check("status.is-true", wrong + self._older(said))

    def _check(self) -> None:
        before = self._source.ends()
        rows = _rows(self._operator.run(MANUAL.command("check"), 0))
        here, after, wrong = self._target.ends(), self._source.ends(), []
        for at, row in rows.items():
            wrong += _outside(f"`behind_records` of {at}", before[at] - here[at], row["behind_records"], after[at])
            wrong += [f"{at} is called equal"] if row["result"] == "equal" and here[at] < before[at] else []
        self._harness.check("check.is-true", wrong)

    def _forced(self, held: Mapping[Partition, int]) -> None:
        before = self._target.ends()
        answer = self._operator.run([*MANUAL.command("promote", "--force"), "--dry-run"], 0)
        after, there, wrong = self._target.ends(), self._source.ends(), []
        for row in answer.document["partitions"]:
            at = row["topic"], row["partition"]
            wrong += _outside(f"`end` of {at}", before[at], row["end"], after[at])
            wrong += _outside(f"`end` + `missing` of {at}", held.get(at, 0), row["end"] + row["missing"], there[at])
        said = {at: one._replace(end=after[at]) for at, one in statements(answer, self._slack_s).items()}
        self._harness.check("forced-dry-run.is-true", wrong + self._older(said))

    def _older(self, said: Mapping[Partition, Statement]) -> list[str]:
        """Complain of records beyond the copy's end that are older than it was said to be complete."""
        self._events.read()
        acks = (one for one in self._events.acks if one.time_ns > self._since_ns)
        beyond = [one for one in acks if one.offset >= said[one.partition].end]
        return complaint("older than said", [one for one in beyond if not said[one.partition].excuses(one)])
