"""Three brokers of Kafka move into three nodes while programs run, and the mirror, a node and a broker are killed.

The commands of `penstock mirror` are those of docs/move-from-kafka.md.
"""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Sequence

from benchmarks.peers.kafka.jars import CONNECT_POM
from tests.suites import running
from tests.suites.applications.clients import Clients
from tests.suites.applications.harness import WAIT_TIMEOUT_S, Harness, Program, StalledError, kafka_jars, play
from tests.suites.applications.judge import complaint, settings
from tests.suites.move import judge
from tests.suites.move.manual import read_manual
from tests.suites.move.programs import CUSTOMERS, LEDGER, LOGS, ORDERS, PAYMENTS, GroupReader
from tests.suites.move.way_back import move_back
from tests.suites.move.workload import TOPICS, Workload, read
from tests.suites.results import Result

PENSTOCK = (sys.executable, "-m", "penstock")
BROKER = {
    "default.replication.factor": "3",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "group.initial.rebalance.delay.ms": "0",
    "log.cleaner.backoff.ms": "1000",
    "log.cleaner.dedupe.buffer.size": str(4 * 2**20),
}
FIRST_START, LATER_START = 6, 21
"""Of the partitions whose records are deleted, before the first copy and after it. Each is within a batch."""


def run() -> list[Result]:
    """Run the suite. Raises UnavailableError."""
    return play("kafka-move", lambda harness: Move(harness).play())


class Move:
    """The two clusters, and the steps of the manual."""

    def __init__(self, harness: Harness) -> None:
        kafka_jars()
        kafka_jars(CONNECT_POM)
        self._harness = harness
        self._brokers = harness.enter_context(running.kafka_cluster(harness.folder, BROKER, 3))
        self._cluster = harness.enter_context(running.cluster(nodes=3))
        self._kafka = Clients(harness, self._brokers.bootstrap)
        self._penstock = Clients(harness, self._cluster.bootstrap)
        self._workload = Workload(harness)
        self._manual = read_manual(self._brokers.bootstrap, self._cluster.bootstrap, list(TOPICS))
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("PENSTOCK_")}
        self._environment = {**inherited, **self._manual.environment}

    def play(self) -> None:
        """Go through all steps. Raises StalledError."""
        first, second = self._workload.groups
        self._use_kafka()
        self._succeed("dry-run", self._manual.dry_run)
        self._harness.check("dry-run.creates-nothing", [topic for topic in TOPICS if self._penstock.leaders(topic)])
        mirror = self._first_copy()
        self._move_group(first)
        mirror = self._kill_each(mirror)
        self._refuse_promotion()
        self._move_group(second)
        self._promote()
        self._harness.stop(mirror, signal.SIGTERM)
        self._compare()
        self._use_penstock()
        move_back(self._harness, self._workload, self._penstock, self._kafka, self._manual.way_back)

    # ---- steps

    def _use_kafka(self) -> None:
        for topic, own in TOPICS.items():
            self._kafka.create(topic, own)
        self._workload.start_writers(self._brokers.bootstrap)
        for group in self._workload.groups:
            group.start(self._brokers.bootstrap)
        self._workload.flow("run-at-kafka")
        self._kafka.delete_records(LOGS, FIRST_START)
        self._workload.wait("kafka.has-compacted", self._lacks_compaction)

    def _first_copy(self) -> Program:
        """The first mirror is killed as soon as it has made a topic."""
        mirror = self._start_mirror()
        self._workload.wait("mirror.begins", lambda: [] if any(map(self._penstock.leaders, TOPICS)) else ["no topic"])
        self._harness.stop(mirror)
        mirror = self._start_mirror()
        self._workload.wait("mirror.goes-on", lambda: [one for one in TOPICS if not self._penstock.leaders(one)])
        self._succeed("first-copy", self._manual.wait)
        self._succeed("check.agrees-while-producers-run", self._manual.check)
        self._kafka.delete_records(LOGS, LATER_START)
        return mirror

    def _move_group(self, group: GroupReader) -> None:
        """Records arrive while the group is stopped: it would skip them if it began at the end."""
        group.stop()
        self._workload.write_more(f"{group.name}.falls-behind")
        self._succeed(f"{group.name}.moves", [*self._manual.move_group, group.name])
        group.start(self._cluster.bootstrap)
        self._workload.read_up("goes-on-at-penstock", [group])
        self._harness.check(f"{group.name}.repeats-nothing", complaint("repeated", judge.repeated(*group.runs)))

    def _kill_each(self, mirror: Program) -> Program:
        """One group reads at Penstock, so records flow only if the mirror works. The new mirror finds a broker gone."""
        node = self._penstock.leaders(ORDERS)[0]
        self._cluster.kill(node)
        self._workload.flow("run-without-a-node")
        self._cluster.start([node])
        self._brokers.kill_one(self._kafka.leaders(PAYMENTS)[0])
        self._workload.flow("run-without-a-broker")
        self._harness.stop(mirror)
        self._workload.write_more("run-without-the-mirror.producers")
        mirror = self._start_mirror()
        self._workload.flow("run-with-a-new-mirror")
        self._cluster.wait_serving()
        self._brokers.launch()
        self._workload.flow("run-with-all-again")
        return mirror

    def _refuse_promotion(self) -> None:
        code, said = self._run(self._manual.promote)
        is_refused = code == 1 and "stop its producers" in said
        self._harness.check("promote.refuses-while-producers-run", [] if is_refused else [said, f"exit code {code}"])

    def _promote(self) -> None:
        self._workload.stop_writers("producers.stop-at-kafka")
        self._succeed("promote.one-topic", self._manual.promote)
        self._succeed("promote.the-rest", self._manual.promote_the_rest)
        said = self._succeed("check.ends-well", [*self._manual.check, *TOPICS])
        is_equal = len(re.findall(r"\bequal\b", said)) >= len(TOPICS) and "behind" not in said
        self._harness.check("check.agrees", [] if is_equal else [said])

    def _compare(self) -> None:
        check, aborted = self._harness.check, self._workload.aborted()
        for topic, own in TOPICS.items():
            copies = read(self._penstock, topic, "read_uncommitted")
            if topic == CUSTOMERS:
                check(f"{topic}.each-key", judge.same_compacted_log(self._workload.committed(topic), copies))
            else:
                check(f"{topic}.each-record", judge.same_log(read(self._kafka, topic), copies))
            there, here = self._kafka.bounds(topic), self._penstock.bounds(topic)
            check(f"{topic}.start-and-end", [] if there == here else [f"{here}, but {there} in Kafka"])
            effective = {name: value for name, value in own.items() if name != "segment.ms"}
            check(f"{topic}.settings", settings(effective, self._penstock.settings(topic)))
            if topic in (PAYMENTS, LEDGER):
                has_some = judge.none_of(aborted, read(self._kafka, topic, "read_uncommitted"))
                check(f"{topic}.no-aborted-record", judge.none_of(aborted, copies) if has_some else ["Kafka has none"])

    def _use_penstock(self) -> None:
        """In the end the logs have just what the producers were told, by either cluster."""
        self._workload.start_writers(self._cluster.bootstrap)
        self._workload.flow("run-at-penstock")
        self._workload.stop_writers("producers.stop-at-penstock")
        self._workload.read_up("skips-nothing")
        for topic in TOPICS:
            written = [one for one in self._workload.committed(topic) if topic != LOGS or one.offset >= LATER_START]
            compare = judge.same_compacted_log if topic == CUSTOMERS else judge.same_log
            self._harness.check(f"{topic}.as-acknowledged", compare(written, read(self._penstock, topic)))

    def _lacks_compaction(self) -> list[str]:
        """Kafka's log must have gaps between its records, and tombstones."""
        records = read(self._kafka, CUSTOMERS)
        offsets = [one.offset for one in records if one.partition == 0]
        has_gaps = bool(offsets) and offsets[-1] - offsets[0] >= len(offsets)
        return [] if has_gaps and any(one.value is None for one in records) else [f"it has the offsets {offsets}"]

    # ---- commands

    def _start_mirror(self) -> Program:
        return self._harness.start("mirror", [*PENSTOCK, *self._manual.run], env=self._environment)

    def _succeed(self, test: str, arguments: Sequence[str]) -> str:
        code, said = self._run(arguments)
        if code:
            raise StalledError(test, [said, f"penstock {' '.join(arguments)}: exit code {code}"])
        self._harness.check(test, [])
        return said

    def _run(self, arguments: Sequence[str]) -> tuple[int, str]:
        """Return a command's exit code and output, which commands.log keeps."""
        try:
            done = subprocess.run(
                [*PENSTOCK, *arguments], env=self._environment, cwd=self._harness.folder, stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=WAIT_TIMEOUT_S, check=False,
            )  # fmt: skip
            code, said = done.returncode, done.stdout.decode()
        except subprocess.TimeoutExpired as error:
            code, said = -signal.SIGKILL, f"{(error.stdout or b'').decode()}ended after {WAIT_TIMEOUT_S:.0f} s\n"
        with (self._harness.folder / "commands.log").open("a") as log:
            log.write(f"$ penstock {' '.join(arguments)}\n{said}exit code {code}\n\n")
        return code, said
