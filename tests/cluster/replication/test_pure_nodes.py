"""Nodes with and without compiled code in one cluster. Each kind leads, follows, and opens a store of the other."""

import asyncio
import sys
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path

import pytest

from penstock.client import Admin, Producer
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.reading import healthy, read_all
from tests.cluster.writing import Writer, check
from tests.nodes import formatted, running

pytestmark = pytest.mark.long


def with_pure(plan, node_ids):
    wrappers = {True: ("env", "PENSTOCK_PURE=1"), False: ("env", "PENSTOCK_PURE=0")}
    return replace(plan, nodes=tuple(replace(node, wrapper=wrappers[node.node_id in node_ids]) for node in plan.nodes))


def check_who_is_pure(cluster, node_ids):
    if sys.platform == "linux" and find_spec("penstock.protocol.http2.compiled_session"):
        maps = {node_id: Path(f"/proc/{cluster.process(node_id).pid}/maps").read_text() for node_id in cluster.node_ids}
        assert {node_id for node_id, text in maps.items() if "/compiled_" not in text} == node_ids


@pytest.fixture
def cluster(tmp_path):
    with running(formatted(tmp_path / "cluster", with_pure(make_plan(free_ports(6), limits=CALM), {1}))) as cluster:
        yield cluster


async def test_a_mixed_cluster_loses_nothing(cluster):
    await healthy(cluster)
    check_who_is_pure(cluster, {1})
    async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, linger_ms=1) as producer:
        await admin.create_topic("mixed", assignments=[[1, 2, 3], [2, 1, 3], [3, 1, 2]])
        writer = Writer(producer, "mixed")
        await writer.more(1_000)
        for node_id in (1, 2):
            cluster.kill(node_id)
        cluster.save_plan(with_pure(cluster.plan, {2}))
        await asyncio.to_thread(cluster.start)
        await asyncio.to_thread(cluster.wait_serving)
        await writer.more(1_000)
        await healthy(cluster)
        await writer.stop()
    check_who_is_pure(cluster, {2})
    check(writer, await read_all(cluster.bootstrap, "mixed"))
