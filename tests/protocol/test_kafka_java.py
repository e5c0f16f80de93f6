"""Java's client reads the batches that we write, with each compression."""

import base64
import json
import subprocess
from pathlib import Path

import pytest

from benchmarks.peers.kafka.jars import fetch, java
from benchmarks.system import UnavailableError
from penstock.protocol.batch import NewRecord, ProducerStamp, build
from penstock.protocol.compression import COMPRESSIONS
from penstock.protocol.kafka_batch import kafka_prefix
from penstock.protocol.payload import to_kafka

SOURCE = Path(__file__).parents[2] / "proto" / "conformance" / "KafkaBatches.java"
RECORDS = [
    NewRecord(b"key", b"a value, " * 10_000, 1_000, [("name", b"x"), ("name", None), ("naïve", b"")]),
    NewRecord(None, None, 1_005),
    NewRecord(b"", b"", 990),
]


@pytest.mark.nightly
def test_java_reads_what_we_write() -> None:
    try:
        command = [java(), "-cp", f"{fetch()}/*", str(SOURCE), "read"]
    except UnavailableError as error:
        pytest.skip(str(error))
    payloads = [
        to_kafka(build(RECORDS, codec, ProducerStamp(7, 1, 3)).SerializeToString(), 2).run()
        for codec in COMPRESSIONS.values()
    ]
    lines = [base64.b64encode(kafka_prefix(100, 4, len(payload)) + payload).decode() for payload in payloads]
    found = subprocess.run(
        command, check=False, input="\n".join(lines), capture_output=True, text=True, encoding="utf-8"
    )
    assert found.returncode == 0, found.stderr
    read = [json.loads(line) for line in found.stdout.splitlines()]
    assert [batch["compression"] for batch in read] == list(COMPRESSIONS)
    for batch in read:
        assert (batch["leader_epoch"], batch["producer"], batch["last_offset"]) == (4, [7, 1, 3], 102)
        assert batch["records"] == [
            [100 + number, one.timestamp_ms, text(one.key), text(one.value), [[n, text(own)] for n, own in one.headers]]
            for number, one in enumerate(RECORDS)
        ]


def text(content: bytes | None) -> str | None:
    return None if content is None else base64.b64encode(content).decode()
