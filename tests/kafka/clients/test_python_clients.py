"""Records go whole from each client to each other one, whichever protocol it speaks."""

import asyncio
import json

import confluent_kafka
import pytest

from penstock.cli import run
from penstock.client import Producer
from tests.kafka.clients.python_clients import NOT_INSTALLED, READERS, TIMEOUT_S, WRITERS, Sent, confluent_reads, create

PLAIN_WRITERS = ("confluent", "aiokafka", "kafka-python", "penstock")
RECORDS = [
    Sent(b"key", b"value", (("h", b"1"), ("h", b"2"), ("empty", b"")), 1_700_000_000_000),
    Sent(b"key", None, (), 1_700_000_000_001),
    Sent(None, b"without a key", (), 1_699_999_999_000),
    Sent(b"", b"", (("grün", b"\xff"),), 1_700_000_000_002),
    *(Sent(b"%d" % number, b"x" * number, (), 1_700_000_001_000 + number) for number in range(2_000)),
]
pytestmark = pytest.mark.filterwarnings("ignore:::kafka")


@pytest.mark.parametrize(
    "writer", [pytest.param(name, marks=() if name in PLAIN_WRITERS else pytest.mark.long) for name in WRITERS]
)
def test_what_one_writes_all_read(kafka, writer):
    topic = "from-" + writer.replace(" ", "-")
    create(kafka.bootstrap, topic)
    WRITERS[writer](kafka.bootstrap, topic, RECORDS)
    for name, read in READERS.items():
        if name == "kafka-python" and (writer.endswith(tuple(NOT_INSTALLED)) or writer == "aiokafka"):
            continue
        assert read(kafka.bootstrap, topic, len(RECORDS)) == RECORDS, name


@pytest.mark.long
def test_append_times_reach_kafkas_clients(kafka):
    create(kafka.bootstrap, "appended", **{"message.timestamp.type": "LogAppendTime"})
    WRITERS["confluent"](kafka.bootstrap, "appended", RECORDS[:3])
    WRITERS["penstock"](kafka.bootstrap, "appended", RECORDS[:3])
    found = confluent_reads(kafka.bootstrap, "appended", 6)
    assert [record[:3] for record in found] == [record[:3] for record in RECORDS[:3] * 2]
    assert min(record.timestamp_ms for record in found) > 1_750_000_000_000


@pytest.mark.long
async def test_the_list_of_clients_has_those_of_both_protocols(kafka, capsys):
    """Both write until a list shows what they write."""
    create(kafka.bootstrap, "listed")
    other = confluent_kafka.Producer({"bootstrap.servers": kafka.bootstrap, "client.id": "billing"})
    command = ["client", "list", "--format", "json", "--bootstrap-server", kafka.bootstrap]
    found = {}
    async with asyncio.timeout(TIMEOUT_S), Producer(kafka.bootstrap, client_id="web shop") as producer:
        while not all(found.get(name, {}).get("produced_bytes_per_s") for name in ("billing", "web shop")):
            listing = asyncio.create_task(asyncio.to_thread(run, command))
            while not listing.done():
                other.produce("listed", bytes(1_000))
                await asyncio.gather(producer.send_and_wait("listed", bytes(1_000)), asyncio.to_thread(other.flush))
            assert await listing == 0
            found = {one["client_id"]: one for one in json.loads(capsys.readouterr().out)["clients"]}
    assert [found[name]["protocol"] for name in ("billing", "web shop")] == ["kafka", "grpc"]
    for name in ("billing", "web shop"):
        assert (found[name]["user"], found[name]["addresses"]) == ("ANONYMOUS", ["127.0.0.1"])
        assert found[name]["connections"] >= 1
        assert found[name]["requests_per_s"] > 0
