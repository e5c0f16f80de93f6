"""Kafka's command line tools, each with its usual calls. They are no tests; whether a call works is judged here."""

import os
import re
import shlex
import shutil
import subprocess
from typing import NamedTuple

from benchmarks.peers.kafka import jars
from benchmarks.system import UnavailableError
from tests.kafka.clients.java import POM, write_scripts
from tests.suites import running
from tests.suites.results import Outcome, Result

TIMEOUT_S = 120


class Call(NamedTuple):
    """A command line, and what its output must contain: a regular expression, in which ^ and $ stand for lines."""

    name: str
    command: str
    expected: str = ""


_GROUPS = "kafka-consumer-groups.sh $SERVER"
_CSV = shlex.quote(str(running.FOLDER / "offsets.csv"))
_OFFSETS = "kafka-get-offsets.sh $SERVER --topic orders --time"
_CONFIGS = "kafka-configs.sh $SERVER"
_SHARES = "kafka-share-groups.sh $SERVER"
_COMPATIBILITY = " ".join(
    f"--{name}-supported true"
    for name in ("offsets-for-times", "cluster-id", "create-topics", "describe-acls", "describe-configs")
)
CALLS = (
    Call("topics.create", "kafka-topics.sh $SERVER --create --topic orders --partitions 2", "^Created topic orders"),
    Call("topics.list", "kafka-topics.sh $SERVER --list", "^orders$"),
    Call("topics.alter", "kafka-topics.sh $SERVER --alter --topic orders --partitions 3"),
    Call("topics.describe", "kafka-topics.sh $SERVER --describe --topic orders", r"PartitionCount: 3\b"),
    Call("topics.describe-filtered", "kafka-topics.sh $SERVER --describe --under-min-isr-partitions", r"\A\Z"),
    Call(
        "producer-perf-test",
        "kafka-producer-perf-test.sh $SERVER --topic orders --num-records 3000 --record-size 100 --throughput -1 "
        # Later calls need records in each partition.
        "--command-property partitioner.class=org.apache.kafka.clients.producer.RoundRobinPartitioner",
        "^3000 records sent",
    ),
    Call(
        "consumer-perf-test",
        "kafka-consumer-perf-test.sh $SERVER --topic orders --num-records 3000 --group perf",
        ", 3000, ",
    ),
    Call("groups.list", "kafka-groups.sh $SERVER --list", r"^perf\s+Classic\s+consumer"),
    Call("consumer-groups.list", f"{_GROUPS} --list --state", r"^perf\s+Empty"),
    Call("consumer-groups.describe", f"{_GROUPS} --describe --group perf", r"^perf\s+orders\s+2\s+(\d+)\s+\1\s+0\s"),
    Call("consumer-groups.describe-state", f"{_GROUPS} --describe --group perf --state", r"^perf\s.*\sEmpty\s+0"),
    Call("consumer-groups.describe-members", f"{_GROUPS} --describe --group perf --members --verbose", "CONSUMER-ID"),
    Call(
        "consumer-groups.export-and-import",
        f"{_GROUPS} --group perf --reset-offsets --all-topics --to-current --dry-run --export > {_CSV} && "
        f"{_GROUPS} --group back --reset-offsets --from-file {_CSV} --execute",
        r"^back\s+orders\s+2\s+[1-9]\d*\s*$",
    ),
    Call(
        "consumer-groups.reset-to-time",
        f"{_GROUPS} --reset-offsets --group perf --topic orders --to-datetime 2001-01-01T00:00:00.000 --execute",
        r"^perf\s+orders\s+2\s+0$",
    ),
    Call(
        "consumer-groups.reset-by-shift",
        f"{_GROUPS} --reset-offsets --group perf --topic orders:1 --shift-by 7 --execute",
        r"^perf\s+orders\s+1\s+7$",
    ),
    Call(
        "consumer-groups.delete-offsets",
        f"{_GROUPS} --delete-offsets --group perf --topic orders",
        r"^orders\s+2\s+Successful",
    ),
    Call("consumer-groups.delete", f"{_GROUPS} --delete --group perf", "was successful"),
    Call("get-offsets.earliest", f"{_OFFSETS} earliest", "^orders:1:0$"),
    Call("get-offsets.latest", f"{_OFFSETS} latest", r"^orders:1:[1-9]\d*$"),
    Call("get-offsets.max-timestamp", f"{_OFFSETS} max-timestamp", r"^orders:1:\d+$"),
    Call("get-offsets.earliest-local", f"{_OFFSETS} earliest-local", "^orders:1:0$"),
    Call("get-offsets.latest-tiered", f"{_OFFSETS} latest-tiered", r"\A\Z"),
    Call(
        "delete-records",
        'kafka-delete-records.sh $SERVER --offset-json-file <(echo \'{"partitions": '
        '[{"topic": "orders", "partition": 1, "offset": 5}], "version": 1}\')',
        r"orders-1\s+low_watermark: 5",
    ),
    Call(
        "console-producer",
        "echo key,value | kafka-console-producer.sh $SERVER --topic orders --reader-property parse.key=true "
        "--reader-property key.separator=,",
    ),
    Call(
        "console-consumer",
        "kafka-console-consumer.sh $SERVER --topic orders --partition 1 --offset 5 --max-messages 2 "
        "--formatter-property print.offset=true",
        "^Offset:5\\s",
    ),
    Call("verifiable-producer", "kafka-verifiable-producer.sh $SERVER --topic orders --max-messages 5", '"acked":5'),
    Call(
        "verifiable-consumer",
        "kafka-verifiable-consumer.sh $SERVER --topic orders --group-id v --max-messages 5 --reset-policy earliest "
        "--group-protocol consumer",
        '"offsets_committed".*"success":true',
    ),
    Call(
        "e2e-latency",
        "kafka-e2e-latency.sh $SERVER --topic orders --num-records 20 --producer-acks all --record-size 100",
        "^Avg latency",
    ),
    Call(
        "compatibility-test",
        f"kafka-compatibility-test.sh $SERVER --topic compatible --num-cluster-nodes 3 {_COMPATIBILITY} "
        "--idempotent-producer-supported true --expect-record-too-large-exception false",
        "SUCCESS",
    ),
    Call(
        "configs.alter-topic",
        f"{_CONFIGS} --alter --entity-type topics --entity-name orders --add-config retention.ms=3600000",
        "^Completed",
    ),
    Call(
        "configs.describe-topic",
        f"{_CONFIGS} --describe --entity-type topics --entity-name orders",
        "retention.ms=3600000",
    ),
    Call("configs.describe-broker", f"{_CONFIGS} --describe --entity-type brokers --entity-name 1 --all", "listeners="),
    Call(
        "configs.alter-user",
        f"{_CONFIGS} --alter --entity-type users --entity-name alice --add-config producer_byte_rate=1048576",
        "^Completed",
    ),
    Call("configs.describe-user", f"{_CONFIGS} --describe --entity-type users", "alice.*producer_byte_rate=1048576"),
    Call(
        "configs.alter-group",
        f"{_CONFIGS} --alter --entity-type groups --entity-name v --add-config consumer.session.timeout.ms=50000",
        "^Completed",
    ),
    Call(
        "acls.add",
        "kafka-acls.sh $SERVER --add --allow-principal User:alice --consumer --topic orders --group g",
        "User:alice",
    ),
    Call("acls.list", "kafka-acls.sh $SERVER --list --topic orders", "User:alice.*operation=READ"),
    Call("log-dirs", "kafka-log-dirs.sh $SERVER --describe --topic-list orders", '"partition":"orders-2"'),
    Call("leader-election", "kafka-leader-election.sh $SERVER --election-type preferred --all-topic-partitions"),
    Call("reassign-partitions.list", "kafka-reassign-partitions.sh $SERVER --list", "No partition reassignments found"),
    Call("transactions.list", "kafka-transactions.sh $SERVER list", "TransactionalId"),
    Call("transactions.find-hanging", "kafka-transactions.sh $SERVER find-hanging --broker-id 1"),
    Call("broker-api-versions", "kafka-broker-api-versions.sh $SERVER", r"Produce\(0\): 0 to 13"),
    Call("cluster.id", "kafka-cluster.sh cluster-id $SERVER", "^Cluster ID: dev-"),
    Call("cluster.list-endpoints", "kafka-cluster.sh list-endpoints $SERVER", r"^3\s+127.0.0.1"),
    Call("cluster.unregister", "kafka-cluster.sh unregister --id 9 $SERVER", "not registered"),
    Call("features.describe", "kafka-features.sh $SERVER describe", "^Feature: transaction.version"),
    Call("features.upgrade", "kafka-features.sh $SERVER upgrade --feature transaction.version=2"),
    Call("metadata-quorum", "kafka-metadata-quorum.sh $SERVER describe --status", "LeaderId"),
    Call("client-metrics", "kafka-client-metrics.sh $SERVER --list"),
    Call("delegation-tokens", "kafka-delegation-tokens.sh $SERVER --describe --command-config /dev/null"),
    Call(
        "configs.alter-share-group",
        f"{_CONFIGS} --alter --entity-type groups --entity-name work "
        "--add-config share.auto.offset.reset=earliest,share.record.lock.duration.ms=15000",
        "^Completed",
    ),
    Call(
        "configs.describe-share-group",
        f"{_CONFIGS} --describe --entity-type groups --entity-name work",
        "share.auto.offset.reset=earliest",
    ),
    Call(
        "configs.describe-groups", f"{_CONFIGS} --describe --entity-type groups", "share.record.lock.duration.ms=15000"
    ),
    Call(
        "console-share-consumer",
        "kafka-console-share-consumer.sh $SERVER --topic orders --group work --max-messages 2 "
        "--formatter-property print.delivery=true",
        r"^Delivery:1\s",
    ),
    Call(
        "share-consumer-perf-test",
        "kafka-share-consumer-perf-test.sh $SERVER --topic orders --group work --num-records 2000",
        r", [23]\d\d\d, ",
    ),
    Call("groups.list-share", "kafka-groups.sh $SERVER --list --share", r"^work\s+Share\s+share"),
    Call("share-groups.list", f"{_SHARES} --list --state", r"^work\s+Empty"),
    Call("share-groups.describe-state", f"{_SHARES} --describe --group work --state", r"^work\s.*\sEmpty\s+0"),
    Call(
        "share-groups.reset",
        f"{_SHARES} --reset-offsets --group work --topic orders --to-earliest --execute",
        r"^work\s+orders\s+1\s+5\s*$",
    ),
    Call("share-groups.describe", f"{_SHARES} --describe --group work", r"^work\s+orders\s+1\s+5\s+[1-9]\d+\s*$"),
    Call(
        "share-groups.describe-members",
        "kafka-console-share-consumer.sh $SERVER --topic orders --group work >/dev/null & "
        f"for _ in 1 2 3 4 5; do {_SHARES} --describe --group work --members | grep orders: && break; done; "
        "kill $!; wait",
        r"^work\s.*console-share-consumer\s.*orders:0,1,2",
    ),
    Call(
        "share-groups.delete-offsets",
        f"{_SHARES} --delete-offsets --group work --topic orders",
        r"^orders\s+Successful",
    ),
    Call("share-groups.delete", f"{_SHARES} --delete --group work", "was successful"),
    Call(
        "streams-application-reset",
        "kafka-streams-application-reset.sh $SERVER --application-id app --input-topics orders",
        "^Topic: orders Partition: 1 Offset: 5",
    ),
    Call("topics.delete", "kafka-topics.sh $SERVER --delete --topic orders"),
)
"""In this order: later calls need what earlier ones have made."""


def run() -> list[Result]:
    """Make all calls. Raises UnavailableError."""
    try:
        java, libraries = jars.java(), jars.fetch(pom=POM)
    except UnavailableError as error:
        raise running.UnavailableError(str(error)) from error
    scripts = running.FOLDER / "bin"
    shutil.rmtree(scripts, ignore_errors=True)
    write_scripts(scripts, java, libraries)
    with running.cluster(nodes=3) as cluster, (running.FOLDER / "kafka-tools.log").open("w") as log:
        environment = {
            **os.environ,
            "PATH": f"{scripts}:{os.environ['PATH']}",
            "SERVER": f"--bootstrap-server {cluster.bootstrap}",
        }
        results = []
        for call in CALLS:
            results.append(made(call, environment))
            log.write(f"{call.name}: {results[-1].outcome}\n{results[-1].said}\n")
    return results


def made(call: Call, environment: dict[str, str]) -> Result:
    """Make a call. It fails if the command says so, or does not print what is expected."""
    try:
        done = subprocess.run(
            ["bash", "-c", call.command], env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True,
            timeout=TIMEOUT_S, check=False,
        )  # fmt: skip
    except subprocess.TimeoutExpired:
        return Result(call.name, Outcome.FAILED, f"{call.command}\nran for more than {TIMEOUT_S} s")
    if done.returncode == 0 and re.search(call.expected, done.stdout, re.MULTILINE):
        return Result(call.name, Outcome.PASSED)
    said = [line for line in (done.stdout + done.stderr).splitlines() if not line.startswith(("SLF4J", "\tat "))]
    return Result(call.name, Outcome.FAILED, "\n".join([call.command, *said]))
