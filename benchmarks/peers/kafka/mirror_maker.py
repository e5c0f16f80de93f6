"""MirrorMaker 2 as a connector in one worker of Kafka Connect, whose JVM stays warm from one copy to the next."""

import http.client
import json
import subprocess
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path

from benchmarks.peers.kafka import config, jars
from benchmarks.peers.kafka.brokers import LOG4J, START_TIMEOUT_S, tethered
from penstock.client.local.ports import free_ports

MAIN = "org.apache.kafka.connect.cli.ConnectStandalone"
CONVERTER = "org.apache.kafka.connect.converters.ByteArrayConverter"
REQUEST_TIMEOUT_S = 60.0
TUNING = {
    "tasks.max": "2",
    "source.consumer.max.poll.records": "10000",
    "source.consumer.max.partition.fetch.bytes": str(4 * 2**20),
    "source.consumer.receive.buffer.bytes": "-1",
    "producer.override.batch.size": str(512 * 2**10),
    "producer.override.linger.ms": "20",
    "producer.override.buffer.memory": str(128 * 2**20),
    "producer.override.max.request.size": str(4 * 2**20),
    "producer.override.send.buffer.bytes": "-1",
    "producer.override.enable.idempotence": "true",
    "producer.override.max.in.flight.requests.per.connection": "5",
    "emit.offset-syncs.enabled": "false",
    "sync.topic.acls.enabled": "false",
    "sync.topic.configs.enabled": "false",
}
"""Large fetches and batches, five requests in flight instead of one, and no work but the records. It keeps acks=all."""
_POLL_S = 0.1


class MirrorMakerWorker:
    """The worker's process. It ends with the thread that started it, or by `kill`."""

    def __init__(self, folder: Path, source: str, target: str) -> None:
        """Start it, without waiting. Raises UnavailableError."""
        self.log = folder / "mirror-maker.log"
        self._servers = {"source.cluster.bootstrap.servers": source, "target.cluster.bootstrap.servers": target}
        self._port = free_ports(1)[0]
        file = folder / "mirror-maker.properties"
        settings = {
            "bootstrap.servers": target,
            "listeners": f"http://127.0.0.1:{self._port}",
            "offset.storage.file.filename": str(folder / "mirror-maker.offsets"),
            "key.converter": CONVERTER,
            "value.converter": CONVERTER,
            "plugin.discovery": "service_load",
        }
        file.write_text(config.properties_text(settings))
        command = config.java_command(jars.java(), jars.fetch(pom=jars.CONNECT_POM), LOG4J, MAIN, [str(file)])
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(  # noqa: S603  Java of this machine, no shell
                tethered(command), cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def wait_ready(self) -> None:
        """Wait until the worker is ready. Raises RuntimeError."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while True:
            try:
                return self._call("GET", "/health")
            except (ConnectionError, RuntimeError) as error:
                if self.process.poll() is not None or time.monotonic() > deadline:
                    raise RuntimeError(f"MirrorMaker 2 has not started:\n{self.log.read_text()}") from error
            time.sleep(_POLL_S)

    @contextmanager
    def copying(self, topic: str, prefix: str) -> Iterator[None]:
        """Copy a topic from its start to the topic PREFIX.TOPIC. Each copy needs a new prefix."""
        settings = {
            "connector.class": "org.apache.kafka.connect.mirror.MirrorSourceConnector",
            "source.cluster.alias": prefix,
            "target.cluster.alias": "penstock",
            "topics": topic,
            "replication.factor": "3",
        }
        self._call("PUT", f"/connectors/{prefix}/config", settings | self._servers | TUNING)
        yield
        self._call("DELETE", f"/connectors/{prefix}")

    def kill(self) -> None:
        """Kill the worker."""
        self.process.kill()
        self.process.wait()

    def _call(self, method: str, path: str, body: Mapping[str, str] | None = None) -> None:
        connection = http.client.HTTPConnection("127.0.0.1", self._port, timeout=REQUEST_TIMEOUT_S)
        try:
            connection.request(method, path, json.dumps(body) if body else None, {"Content-Type": "application/json"})
            answer = connection.getresponse()
            if answer.status >= HTTPStatus.BAD_REQUEST:
                raise RuntimeError(f"{method} {path}: {answer.status} {answer.read().decode(errors='replace')}")
        finally:
            connection.close()
