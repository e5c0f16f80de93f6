"""What the log says of a node that fails and returns again and again. In virtual time."""

import contextlib
import logging
from collections.abc import Iterator

import pytest

from penstock.node.cluster.flapping_log import CALM_MS, LONGEST_SUMMARY_MS, FlappingLog, NodeEvent
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.scheduler import Scheduler

LOG = logging.getLogger("penstock.tests.flapping")
CALM_S = CALM_MS / 1000
NOTICE = "node 5 keeps failing soon after it returns: further lines are summed up"


class Stand:
    """The log of node 5."""

    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        self._scheduler = Scheduler(0)
        self.loop = SimLoop(self._scheduler, "node", lambda: 0.0)
        self.log = FlappingLog(LOG, 5)
        self._caplog = caplog

    def wait(self, seconds: float) -> None:
        self._scheduler.run_until(self._scheduler.now + seconds)

    def tell(self, event: NodeEvent) -> None:
        self.loop.run(self.log.note, event)
        self.loop.run(self.log.write, logging.INFO, event.name)

    def flap(self, times: int, well_s: float = 4.0, back: NodeEvent = NodeEvent.RETURNED) -> None:
        for _ in range(times):
            self.tell(NodeEvent.FAILED)
            self.wait(1.0)
            self.tell(back)
            self.wait(well_s)

    def told(self) -> list[str]:
        """Return the lines above DEBUG since the last call."""
        lines = [record.getMessage() for record in self._caplog.records if record.levelno > logging.DEBUG]
        self._caplog.clear()
        return lines


@pytest.fixture
def stand(caplog: pytest.LogCaptureFixture) -> Iterator[Stand]:
    caplog.set_level(logging.DEBUG, LOG.name)
    stand = Stand(caplog)
    with contextlib.closing(stand.loop):
        yield stand
        assert not stand.loop.errors


def test_rule_72_the_third_relapse_and_what_follows_are_summed_up(stand: Stand) -> None:
    stand.flap(15)
    assert stand.told() == [*["FAILED", "RETURNED"] * 3, NOTICE, summary(24, 60, 4, "RETURNED")]


def test_rule_72_summaries_become_rarer_up_to_a_limit(stand: Stand) -> None:
    stand.flap(600)
    seconds = [int(line.split(" in ")[1].split()[0]) for line in stand.told() if line.startswith("left out")]
    assert seconds == [60, 120, 240, 480, LONGEST_SUMMARY_MS // 1000, LONGEST_SUMMARY_MS // 1000]


def test_each_line_is_still_there_at_the_level_debug(stand: Stand, caplog: pytest.LogCaptureFixture) -> None:
    stand.flap(10)
    assert caplog.messages.count("FAILED") == caplog.messages.count("RETURNED") == 10


def test_a_node_that_stays_away_in_the_end_is_soon_reported(stand: Stand) -> None:
    stand.flap(4)
    stand.tell(NodeEvent.FAILED)
    stand.told()
    stand.wait(CALM_S + 1.0)
    stand.tell(NodeEvent.RETURNED)
    assert stand.told() == [summary(3, 35, 30, "FAILED"), "RETURNED"]


def test_failures_after_a_time_of_good_work_are_all_logged(stand: Stand) -> None:
    stand.flap(10, well_s=CALM_S)
    assert stand.told() == ["FAILED", "RETURNED"] * 10


def test_failures_without_a_return_between_them_are_no_relapses(stand: Stand) -> None:
    """A node that stalls once leaves the ISRs of many leaders."""
    for event in [NodeEvent.RETURNED, *[NodeEvent.FAILED] * 10]:
        stand.tell(event)
    assert stand.told() == ["RETURNED", *["FAILED"] * 10]


def test_each_start_and_each_end_of_a_process_is_logged(stand: Stand) -> None:
    stand.flap(10, back=NodeEvent.STARTED)
    assert stand.told() == ["FAILED", "STARTED"] * 10


def test_a_new_process_ends_the_flapping_of_the_former(stand: Stand) -> None:
    stand.flap(4)
    stand.told()
    stand.tell(NodeEvent.STARTED)
    stand.tell(NodeEvent.FAILED)
    stand.wait(10 * CALM_S)
    assert stand.told() == [summary(2, 5, 4, "RETURNED"), "STARTED", "FAILED"]


def summary(lines: int, seconds: int, age_s: int, last: str) -> str:
    return (
        f"left out {lines} lines about failures and returns of node 5 in {seconds} s; the last, {age_s} s ago: {last}"
    )
