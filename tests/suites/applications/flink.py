"""Flink copies a topic exactly once: one job for each way of naming transactions.

After a node, the jobs are killed too, and restored from their last checkpoints. They must then find and abort the
transactions that they had left open: with Flink's timeout of an hour, these would hold up all readers of the output.
"""

from pathlib import Path

from tests.suites import running
from tests.suites.applications import judge
from tests.suites.applications.clients import PARTITIONS, Clients, number_in_key
from tests.suites.applications.harness import HERE, Harness, Load, Program, fetch_jars, kill_node, play
from tests.suites.results import Result

INPUT = "numbers"
OUTPUTS = {"incrementing": "INCREMENTING", "pooling": "POOLING"}
"""The topic of each job, and its TransactionNamingStrategy."""
LIMITS = {"transaction_max_timeout_ms": 3_600_000}
"""Flink asks for an hour. Kafka's brokers too must be set to allow that."""
SETTINGS = {
    "parallelism.default": 2,
    "execution.checkpointing.interval": "2s",
    "rest.address": "127.0.0.1",
    "rest.bind-address": "127.0.0.1",
    "jobmanager.bind-host": "127.0.0.1",
    "taskmanager.bind-host": "127.0.0.1",
}


def run() -> list[Result]:
    """Run the suite. Raises UnavailableError."""
    return play("flink", _scenario)


def _scenario(harness: Harness) -> None:
    libraries = fetch_jars(HERE / "flink.xml")
    cluster = harness.enter_context(running.cluster(nodes=3, limits=LIMITS))
    clients = Clients(harness, cluster.bootstrap)
    for topic in (INPUT, *OUTPUTS):
        clients.create(topic)

    def write(numbers: range) -> None:
        for number in numbers:
            clients.send(INPUT, number, str(number).encode())

    load = Load(harness, write, {topic: clients.follow(topic, number_in_key) for topic in OUTPUTS})
    jobs = [_start(harness, libraries, cluster.bootstrap, topic) for topic in OUTPUTS]
    load.flow("flows")
    kill_node(cluster, clients.leaders(INPUT).values())
    load.flow("flows-after-kill")
    for job in jobs:
        harness.stop(job)
    jobs = [_start(harness, libraries, cluster.bootstrap, topic) for topic in OUTPUTS]
    load.flow("flows-after-restore")
    load.drain("catches-up")

    ends = [load.written // PARTITIONS] * PARTITIONS
    expected = [str(number).encode() for number in range(load.written)]
    for topic, job in zip(OUTPUTS, jobs, strict=True):
        harness.wait(f"{topic}.offsets", lambda group=topic: judge.exactly_once(ends, clients.committed(group, INPUT)))
        harness.stop(job)
        copies = [record.value() for record in clients.read(topic)]
        harness.check(f"{topic}.each-record-once", judge.exactly_once(expected, copies))


def _start(harness: Harness, libraries: Path, bootstrap: str, output: str) -> Program:
    """Start a job, from its last complete checkpoint if it has one."""
    checkpoints = harness.folder / f"{output}-checkpoints"
    settings = {**SETTINGS, "execution.checkpointing.dir": f"file://{checkpoints}"}
    if complete := [metadata.parent for metadata in checkpoints.glob("*/chk-*/_metadata")]:
        last = max(complete, key=lambda folder: int(folder.name.removeprefix("chk-")))
        settings["execution.state-recovery.path"] = f"file://{last}"
    arguments = (bootstrap, INPUT, output, OUTPUTS[output], harness.properties(output, settings))
    return harness.start_java(output, libraries, str(HERE / "FlinkJob.java"), *arguments)
