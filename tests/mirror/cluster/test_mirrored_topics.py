"""A mirrored topic as all others meet it: Kafka's clients, compaction, backups, copies, health and metrics."""

import asyncio
from dataclasses import replace

import pytest

from penstock.client import Admin, Consumer
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from penstock.node.coordinators.group.mirrors.states import MIRRORS_KEY
from penstock.node.kafka.errors import ErrorCode
from penstock.protocol import kafka_batch
from penstock.protocol.batch import NOT_STAMPED, NewRecord, build
from penstock.protocol.empty_batch import EMPTY_PAYLOAD
from penstock.protocol.kafka_records import KafkaRecords, encode_records
from penstock.v1 import common_pb2, record_pb2
from penstock.v1 import mirror_service_pb2 as pb
from tests.access.kafka_requests import NO_ID, batch
from tests.cluster.conftest import CALM
from tests.cluster.groups.grouping import Nodes
from tests.cluster.queues.test_queue_monitoring import exported, until
from tests.commands import Commands
from tests.kafka.access.raw_client import RawClient
from tests.mirror.cluster.mirror_calls import TIME_MS, Mirrored, setting, stored
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

DELETE_HORIZON = 0x40
HORIZON_MS = TIME_MS + 10**12


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    ports = free_ports(7)
    limits = {"offsets_topic_partitions": 2, "compaction_interval_ms": 100, **CALM}
    plan = make_plan(ports[:4], limits=limits).with_metrics(ports[4:6])
    plan = replace(plan, nodes=(replace(plan.nodes[0], kafka_port=ports[6]), plan.nodes[1]))
    with running(formatted(tmp_path_factory.mktemp("mirrored"), plan)) as made:
        yield made


@pytest.fixture
async def nodes(cluster):
    async with Nodes(cluster) as connected:
        yield connected


def compacted_by_kafka(
    base: int, last: int, *records: tuple[int, bytes | None, bytes | None]
) -> record_pb2.StoredBatch:
    """As Kafka's cleaner leaves a batch with tombstones: its base timestamp is the time at which they may go."""
    offsets, keys, values = map(list, zip(*records, strict=True))
    deltas_ms = [TIME_MS + offset - HORIZON_MS for offset in offsets]
    data = encode_records(KafkaRecords([offset - base for offset in offsets], deltas_ms, keys, values, {}))
    times = (HORIZON_MS, TIME_MS + offsets[-1])
    fields = [kafka_batch.MAGIC, 0, DELETE_HORIZON, last - base, *times, *NOT_STAMPED, len(records)]
    payload = kafka_batch._sealed(fields, data)
    return record_pb2.StoredBatch(base_offset=base, last_offset=last, append_time_ms=TIME_MS, kafka_batch=payload)


async def test_compaction_takes_what_a_source_has_left_and_retention_waits(cluster, nodes):
    config = {"cleanup_policy": common_pb2.CLEANUP_POLICY_COMPACT_AND_DELETE, "retention_time": {"seconds": 1}}
    mirrored = await Mirrored(nodes).create(**config, min_dirty_ratio=0, max_compaction_lag={"seconds": 1})
    empty = record_pb2.RecordBatch.FromString(EMPTY_PAYLOAD)
    own = build([NewRecord(None, b"no key", TIME_MS + 30), NewRecord(b"b", b"new", TIME_MS + 31)])
    result = await mirrored.copy(
        record_pb2.StoredBatch(base_offset=0, last_offset=9, batch=empty),
        compacted_by_kafka(10, 19, (11, b"a", b"old"), (13, None, b"no key"), (15, b"b", b"old"), (17, b"c", None)),
        record_pb2.StoredBatch(base_offset=20, last_offset=29, batch=empty),
        record_pb2.StoredBatch(base_offset=30, last_offset=35, batch=own),
        compacted_by_kafka(36, 40, (38, b"a", None)),
    )
    assert result.end_offset == 41
    async with Admin(cluster.bootstrap) as admin, Consumer(cluster.bootstrap) as consumer:

        async def counts():
            return [log.record_count for one in await admin.list_logs(topics=[mirrored.name]) for log in one.logs]

        await until(counts, lambda found: found == [5])
        await consumer.assign_topics([mirrored.name], start="earliest")
        records = [await anext(consumer) for _ in range(5)]
        assert [(one.offset, one.key, one.value) for one in records] == [
            (13, None, b"no key"),
            (17, b"c", None),
            (30, None, b"no key"),
            (31, b"b", b"new"),
            (38, b"a", None),
        ]
        assert all(one.timestamp_ms == TIME_MS + one.offset for one in records)
        assert (await mirrored.copy()).log_start_offset == 0
        await mirrored.promote()
        await until(counts, lambda found: found == [0])


async def test_kafkas_clients_can_neither_write_nor_end_the_mirror(cluster, nodes):
    mirrored = await Mirrored(nodes).create()
    name = mirrored.name
    with RawClient(cluster.plan.nodes[0].kafka_port) as client:
        produced = client.call("Produce", 12, acks=-1, timeout_ms=9000, topic_data=[(name, NO_ID, [(0, [batch()])])])
        (refused,) = produced.responses[0].partition_responses
        assert refused.error_code in {ErrorCode.LEADER_NOT_AVAILABLE, ErrorCode.NOT_LEADER_OR_FOLLOWER}
        assert "`penstock mirror promote`" in refused.error_message
        (added,) = client.call("CreatePartitions", 3, topics=[(name, 2, None)], timeout_ms=9000).results
        assert "`penstock mirror promote`" in added.error_message
        (altered,) = client.call("AlterConfigs", 2, resources=[(2, name, [("retention.ms", "5")])]).responses
        assert altered.error_code == 0
    async with Admin(cluster.plan.nodes[0].client) as admin:
        config = (await admin.describe_topic(name)).config
    assert (config.retention_ms, config.mirror) == (5, setting("first"))


def test_backups_and_copies_take_the_records_without_the_setting(cluster, capsys, tmp_path):
    async def fill():
        async with Nodes(cluster) as nodes:
            mirrored = await Mirrored(nodes).create()
            await mirrored.copy(stored(0, 3))
            return mirrored.name

    name, penstock = asyncio.run(fill()), Commands(capsys, cluster.bootstrap)
    described = penstock.text("topic", "describe", name)
    assert "a mirror of 'orders' in cluster 'east': producers are refused until" in described
    assert "token=" not in described
    penstock("backup", "create", str(tmp_path), "--topics", name)
    penstock("backup", "restore", str(tmp_path), "--rename", f"{name}=restored")
    penstock("topic", "copy", name, "copied")
    found = penstock("topic", "describe", "restored", "copied")["topics"]
    assert [(one["config"]["mirror"], one["record_count"]) for one in found] == [("", 3), ("", 4)]  # and a marker


async def test_one_node_exports_a_mirror_and_health_tells_its_stop_until_the_promotion(cluster, nodes):
    mirrored = await Mirrored(nodes).create([1], [2])
    await mirrored.copy(stored(0, 3))
    progress = {"end_offset": 3, "source_end_offset": 10, "behind_ms": 1_500, "interval_ms": 600_000}
    await mirrored.state(state={"progress": progress})
    stopped = {"stop_cause": pb.MIRROR_STOP_CAUSE_GAP, "problem": "a gap", "interval_ms": 600_000}
    await mirrored.state(partition=1, state={"progress": stopped})
    node_id = await nodes.coordinator(MIRRORS_KEY)

    async def shown(node_id=node_id):
        found = await exported(cluster, node_id, topic=mirrored.name)
        return {name: value for name, value in found.items() if name.startswith("mirror")}

    stats = await until(shown, lambda found: "mirror_status stopped" in found)
    assert 1.5 <= stats.pop("mirror_lag_seconds") < 1_500  # with the age of the report, and not in ms
    assert stats == {
        "mirror_status stopped": 1,
        "mirror_lag_records": 7,
        "mirror_stopped_partitions": 1,
    }
    await until(lambda: shown(3 - node_id), lambda found: not found)  # before __offsets, the controller showed it
    assert (await exported(cluster, 1, topic=mirrored.name))["topic_received_records_total"] == 3
    async with Admin(cluster.plan.nodes[2 - node_id].client) as admin:

        async def warned():
            return [one.message for one in (await admin.health()).warnings if one.reason == "MIRROR_STOPPED"]

        assert await until(warned) == [f"the mirror has stopped 1 partition of {mirrored.name!r}: a gap"]
        await mirrored.promote()
        await until(warned, lambda found: not found)
    await until(shown, lambda found: not found)
