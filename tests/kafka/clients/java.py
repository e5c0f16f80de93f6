"""Kafka's Java client and its command line tools, from Maven Central.

The tools are called as in a distribution of Kafka: `kafka-topics.sh` and others, which are made here from the jars.
"""

import os
import subprocess
from pathlib import Path

import pytest

from benchmarks.peers.kafka import jars
from benchmarks.system import UnavailableError

POM = Path(__file__).with_name("kafka-tools.xml")
TIMEOUT_S = 250
TOOLS = {
    "kafka-topics": "org.apache.kafka.tools.TopicCommand",
    "kafka-acls": "org.apache.kafka.tools.AclCommand",
    "kafka-broker-api-versions": "org.apache.kafka.tools.BrokerApiVersionsCommand",
    "kafka-client-metrics": "org.apache.kafka.tools.ClientMetricsCommand",
    "kafka-cluster": "org.apache.kafka.tools.ClusterTool",
    "kafka-compatibility-test": "org.apache.kafka.tools.ClientCompatibilityTest",
    "kafka-configs": "kafka.admin.ConfigCommand",
    "kafka-console-producer": "org.apache.kafka.tools.ConsoleProducer",
    "kafka-console-consumer": "org.apache.kafka.tools.consumer.ConsoleConsumer",
    "kafka-console-share-consumer": "org.apache.kafka.tools.consumer.ConsoleShareConsumer",
    "kafka-consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "kafka-consumer-perf-test": "org.apache.kafka.tools.ConsumerPerformance",
    "kafka-delegation-tokens": "org.apache.kafka.tools.DelegationTokenCommand",
    "kafka-delete-records": "org.apache.kafka.tools.DeleteRecordsCommand",
    "kafka-e2e-latency": "org.apache.kafka.tools.EndToEndLatency",
    "kafka-features": "org.apache.kafka.tools.FeatureCommand",
    "kafka-get-offsets": "org.apache.kafka.tools.GetOffsetShell",
    "kafka-groups": "org.apache.kafka.tools.GroupsCommand",
    "kafka-log-dirs": "org.apache.kafka.tools.LogDirsCommand",
    "kafka-leader-election": "org.apache.kafka.tools.LeaderElectionCommand",
    "kafka-metadata-quorum": "org.apache.kafka.tools.MetadataQuorumCommand",
    "kafka-producer-perf-test": "org.apache.kafka.tools.ProducerPerformance",
    "kafka-reassign-partitions": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "kafka-share-consumer-perf-test": "org.apache.kafka.tools.ShareConsumerPerformance",
    "kafka-share-groups": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    "kafka-streams-application-reset": "org.apache.kafka.tools.StreamsResetter",
    "kafka-transactions": "org.apache.kafka.tools.TransactionsCommand",
    "kafka-verifiable-consumer": "org.apache.kafka.tools.VerifiableConsumer",
    "kafka-verifiable-producer": "org.apache.kafka.tools.VerifiableProducer",
}
"""The main class that each script of a distribution starts."""


def write_scripts(folder: Path, java: str, libraries: Path) -> None:
    """Write the scripts of a distribution into a new folder."""
    folder.mkdir()
    for name, main in TOOLS.items():
        script = folder / f"{name}.sh"
        script.write_text(f"#!/bin/sh\nexec {java} -XX:TieredStopAtLevel=1 -cp '{libraries}/*' {main} \"$@\"\n")
        script.chmod(0o755)


class Java:
    """Runs programs with Kafka's jars."""

    def __init__(self, folder: Path) -> None:
        """Skip the test if Java or the jars cannot be had."""
        try:
            self._java = jars.java()
            self._jars = jars.fetch(pom=POM)
        except UnavailableError as error:
            pytest.skip(str(error))
        self._bin = folder / "bin"
        write_scripts(self._bin, self._java, self._jars)

    def shell(self, command: str, given: str = "") -> str:
        """Run a command line as a user types it, and return what it prints."""
        done = self._run(command, given)
        assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def refusal(self, command: str) -> str:
        """Run a command line that is refused, and return all that it prints."""
        done = self._run(command, "")
        return done.stdout + done.stderr

    def _run(self, command: str, given: str) -> subprocess.CompletedProcess[str]:
        path = f"{self._bin}:{os.environ['PATH']}"
        return subprocess.run(
            ["bash", "-c", command], input=given, capture_output=True, text=True, timeout=TIMEOUT_S, check=False,
            env={**os.environ, "PATH": path},
        )  # fmt: skip

    def program(self, source: str, *arguments: str) -> list[str]:
        """Run a Java file of this folder, and return the lines that it prints."""
        command = [self._java, "-cp", f"{self._jars}/*", str(Path(__file__).with_name(source)), *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        assert done.returncode == 0, f"{done.stdout}\n{done.stderr}"
        return done.stdout.splitlines()
