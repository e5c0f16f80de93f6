"""Kafka's own programs in Java: Connect and the verifiable clients."""

import json
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

import pytest

from penstock.client import blocking
from penstock.client.local.cluster import DevCluster
from penstock.client.local.ports import free_ports
from tests.kafka.clients import programs
from tests.kafka.clients.programs import settings

pytestmark = [pytest.mark.nightly, pytest.mark.timeout(900)]


@pytest.fixture(scope="module")
def java() -> list[str]:
    return programs.java()


def ask(address: str, method: str, path: str, body: dict[str, Any] | None = None) -> bool:
    """Ask a Connect worker for something. False: it cannot do it yet."""
    content = json.dumps(body).encode() if body else None
    request = urllib.request.Request(address + path, content, {"Content-Type": "application/json"}, method=method)
    try:
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60).close()
    except urllib.error.HTTPError as error:
        error.close()
        return False
    except OSError:
        return False
    return True


def test_connect_brings_a_file_into_a_topic_and_out_again(kafka: DevCluster, java: list[str], tmp_path: Path) -> None:
    address = f"http://127.0.0.1:{free_ports(1)[0]}"
    converter = "org.apache.kafka.connect.storage.StringConverter"
    file = settings(
        tmp_path / "connect.properties", bootstrap_servers=kafka.bootstrap, group_id="connect", listeners=address,
        key_converter=converter, value_converter=converter, plugin_discovery="service_load",
        config_storage_topic="connect-configs", offset_storage_topic="connect-offsets", offset_storage_partitions=2,
        status_storage_topic="connect-status", status_storage_partitions=2, exactly_once_source_support="enabled",
    )  # fmt: skip
    source, sink = tmp_path / "source", tmp_path / "sink"
    source.write_text("".join(f"line {number}\n" for number in range(200)))
    kind = "org.apache.kafka.connect.file.FileStream"
    read = {
        "connector.class": f"{kind}SourceConnector", "file": str(source), "topic": "lines",
        "topic.creation.default.partitions": 1, "topic.creation.default.replication.factor": 3,
    }  # fmt: skip
    write = {"connector.class": f"{kind}SinkConnector", "file": str(sink), "topics": "lines"}
    command = [*java, "org.apache.kafka.connect.cli.ConnectDistributed", file]
    with programs.running(command, tmp_path / "connect.log"):
        programs.until(lambda: ask(address, "PUT", "/connectors/source/config", read))
        programs.until(lambda: ask(address, "PUT", "/connectors/sink/config", write))
        programs.until(lambda: sink.exists() and sink.read_text() == source.read_text())


def said(lines: str, name: str) -> list[dict[str, Any]]:
    events = [json.loads(line) for line in lines.splitlines() if line.startswith("{")]
    return [event for event in events if event["name"] == name]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_the_verifiable_consumer_reads_what_the_producer_wrote(
    kafka: DevCluster, java: list[str], protocol: str
) -> None:
    with blocking.Admin(kafka.bootstrap) as admin:
        admin.create_topic(protocol, 3)
    both = ["--bootstrap-server", kafka.bootstrap, "--topic", protocol, "--max-messages", "1000"]
    written = programs.run([*java, "org.apache.kafka.tools.VerifiableProducer", *both, "--acks", "-1"])
    assert said(written, "tool_data")[0]["acked"] == 1000
    group = ["--group-id", protocol, "--group-protocol", protocol]
    read = programs.run([*java, "org.apache.kafka.tools.VerifiableConsumer", *both, *group])
    assert sum(event["count"] for event in said(read, "records_consumed")) == 1000
    assert all(event["success"] for event in said(read, "offsets_committed"))
