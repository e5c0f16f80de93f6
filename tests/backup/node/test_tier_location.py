"""UpdateTierLocation and ListTiers, with real controllers and Raft."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from penstock.client.local.ports import free_ports
from penstock.node.services.admin.backup_service import BackupService
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.protocol.errors import PenstockError
from penstock.protocol.health_advice import ATTACHING, SKIPPING
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage, TopicInfo
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.backup_service_pb2 import ListTiersRequest, TierLocationState, UpdateTierLocationRequest
from tests.node.cluster.metadata_cluster import MetadataCluster

CONTEXT = SimpleNamespace(time_remaining=lambda: None)
LARGEST = TierLocationState(
    catalog="é" * 150,
    sequence=10**9 - 1,
    report={
        "failure": "😀" * 2000,
        "prune_failure": "😀" * 2000,
        "verify_cursor": bytes(300),
        "list_cursor": "é" * 150,
        "damaged": ["é" * 150] * 64,
    },
)


def service(view, controller=None):
    reader = MetadataReader(view, lambda: True)
    return BackupService(None, reader, None, None, SimpleNamespace(location="here"), controller)


async def update(node, former_sequence, state):
    request = UpdateTierLocationRequest(former_sequence=former_sequence, state=state)
    await service(node.view, node.client).update_tier_location(request, CONTEXT)


async def listed(view):
    return await service(view).list_tiers(ListTiersRequest(), CONTEXT)


async def refusal(call):
    with pytest.raises(PenstockError) as caught:
        await call
    return caught.value.reason


@pytest.mark.long
async def test_any_node_commits_a_catalog(tmp_path: Path) -> None:
    async with MetadataCluster(tmp_path, list(free_ports(3))) as cluster:
        last, first = cluster.nodes[3], TierLocationState(catalog="first", sequence=1)
        answer = await listed(last.view)
        assert (answer.HasField("state"), answer.state) == (True, TierLocationState())
        for node in cluster.up:  # the second and the third call are repetitions
            await update(node, 0, first)
            assert (await listed(node.view)).state == first
        for node in cluster.up:
            assert await refusal(update(node, 0, LARGEST)) is Reason.EXPECTED_OFFSET_MISMATCH
        await update(last, 1, LARGEST)
        assert (await listed(last.view)).state == LARGEST


@pytest.mark.parametrize(
    "fields",
    [
        {"former_sequence": 10**9},
        {"state": {"sequence": 10**9}},
        {"state": {"created_ms": -1}},
        {"state": {"report": {"pruned_ms": 2**62}}},
        {"state": {"catalog": "é" * 151}},
        {"state": {"report": {"failure": "x" * 2001}}},
        {"state": {"report": {"prune_failure": "x" * 2001}}},
        {"state": {"report": {"verify_cursor": bytes(301)}}},
        {"state": {"report": {"list_cursor": "é" * 151}}},
        {"state": {"report": {"damaged": ["x"] * 65}}},
        {"state": {"report": {"damaged": ["x", "é" * 151]}}},
    ],
)
async def test_a_part_above_its_limit_is_refused_before_the_controller_is_asked(fields) -> None:
    call = service(MetadataCache()).update_tier_location(UpdateTierLocationRequest(**fields), CONTEXT)
    assert await refusal(call) is Reason.INVALID_ARGUMENT


@pytest.mark.parametrize(
    ("mark", "is_attaching"),
    [("", False), ("b", False), ("b" + SKIPPING, False), ("b" + ATTACHING, True), ("b" + ATTACHING + SKIPPING, True)],
)
async def test_the_list_says_whether_a_restore_attaches_tiers(mark: str, is_attaching: bool) -> None:
    topic = TopicInfo(bytes(16), "t", TopicConfig(1, restoring=mark), ())
    answer = await listed(MetadataCache(MetadataImage(topics={topic.topic_id: topic})))
    assert (answer.is_restoring, answer.is_attaching) == (bool(mark), is_attaching)
