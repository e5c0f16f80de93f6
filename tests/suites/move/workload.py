"""The topics and programs that move, and the waits and reads that all steps need."""

import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from tests.suites.applications.clients import WEEK_MS, Clients
from tests.suites.applications.harness import Harness, StalledError
from tests.suites.move import judge
from tests.suites.move.judge import Record
from tests.suites.move.programs import (
    CLICKS,
    CUSTOMERS,
    LEDGER,
    LOGS,
    ORDERS,
    PAYMENTS,
    GroupReader,
    PlainWriter,
    TransactionWriter,
    record_of,
)

TOPICS = {
    ORDERS: {"retention.ms": WEEK_MS, "max.message.bytes": "2000000"},
    CLICKS: {"message.timestamp.type": "LogAppendTime"},
    LOGS: {},
    CUSTOMERS: {"cleanup.policy": "compact", "segment.ms": "2000", "min.cleanable.dirty.ratio": "0.01"},
    PAYMENTS: {},
    LEDGER: {},
}
STEP_RECORDS = 40
"""So many records pass through each program before the next step."""
END_TIMEOUT_S = 5.0
COMPARE_PAUSE_S = 0.5
"""Comparing all records at each poll would take the CPU from the servers."""


class Workload:
    """The programs of a Kafka user. They end with the harness."""

    def __init__(self, harness: Harness) -> None:
        self._harness = harness
        self._transactional = [TransactionWriter("bank-1"), TransactionWriter("bank-2")]
        self.writers = [PlainWriter("shop"), *self._transactional]
        self.groups = [
            GroupReader("billing", "classic", [ORDERS, PAYMENTS]),
            GroupReader("shipping", "consumer", [ORDERS, CLICKS, LEDGER]),
        ]
        for program in (*self.writers, *self.groups):
            harness.callback(program.stop, END_TIMEOUT_S)

    def committed(self, *topics: str) -> list[Record]:
        """Return the records of these topics whose producers were told that they are committed."""
        return [record for writer in self.writers for record in writer.committed[:] if record.topic in topics]

    def aborted(self) -> list[Record]:
        """Return the records that were written, and then aborted."""
        return [record for writer in self._transactional for record in writer.aborted[:]]

    def wait(self, test: str, complaints: Callable[[], Sequence[str]]) -> None:
        """As `Harness.wait`, but it fails as soon as a program does."""

        def look() -> Sequence[str]:
            if failed := [f"{one.name}: {one.failure}" for one in (*self.writers, *self.groups) if one.failure]:
                raise StalledError(test, failed)
            return complaints()

        self._harness.wait(test, look)

    def write_more(self, test: str) -> None:
        """Wait until each producer has committed some more."""
        goals = {writer: len(writer.committed) + STEP_RECORDS for writer in self.writers}
        self.wait(test, lambda: [f"{one.name} is stuck" for one, goal in goals.items() if len(one.committed) < goal])

    def read_up(self, test: str, groups: Iterable[GroupReader] | None = None) -> None:
        """Wait until these groups, by default all, have read every record that is committed now."""
        for group in self.groups if groups is None else groups:
            self.wait(f"{test}.{group.name}", partial(_unread, group, self.committed(*group.topics)))

    def flow(self, test: str) -> None:
        """Wait until new records have passed through all programs."""
        self.write_more(f"{test}.producers")
        self.read_up(test)

    def start_writers(self, bootstrap: str) -> None:
        """Start the producers."""
        for writer in self.writers:
            writer.start(bootstrap)

    def stop_writers(self, test: str) -> None:
        """Stop the producers in order."""
        for writer in self.writers:
            writer.stop()
        self.wait(test, list)


def read(cluster: Clients, topic: str, isolation: str = "read_committed") -> list[Record]:
    """Read a topic from its start to its end."""
    return [record_of(message) for message in cluster.read(topic, isolation)]


def _unread(group: GroupReader, committed: Sequence[Record]) -> list[str]:
    time.sleep(COMPARE_PAUSE_S)
    return judge.skipped(committed, group.read())
