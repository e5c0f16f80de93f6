"""Nodes whose gRPC is by different libraries form one cluster, and each says which it uses."""

import asyncio
from dataclasses import replace

import pytest

from penstock.client import Admin, Producer
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.cluster.conftest import CALM
from tests.cluster.network.securing import Secured
from tests.cluster.queues.queueing import PATIENCE_S, raw_queue
from tests.cluster.queues.test_work_stream import work_off
from tests.cluster.reading import healthy, read_all
from tests.cluster.writing import Writer, check
from tests.nghttp2 import needs_nghttp2
from tests.nodes import formatted, running

pytestmark = pytest.mark.long

SAID = {1: "on the event loop, with nghttp2 1.", 2: "as grpc_library says", 3: "on the event loop, with h2"}


def last_without_compiled_modules(plan):
    return replace(plan, nodes=(*plan.nodes[:-1], replace(plan.nodes[-1], wrapper=("env", "PENSTOCK_PURE=1"))))


@needs_nghttp2
async def test_by_default_by_the_setting_and_for_lack_of_the_library(tmp_path):
    plan = make_plan(free_ports(6), limits=CALM)
    with running(formatted(tmp_path / "cluster", last_without_compiled_modules(plan))) as cluster:
        cluster.kill(2)
        settings = cluster.node_dir(2) / "node.toml"
        settings.write_text(f'grpc_library = "grpcio"\n{settings.read_text()}')
        await asyncio.to_thread(cluster.start)
        await asyncio.to_thread(cluster.wait_serving)
        await healthy(cluster)
        async with Admin(cluster.bootstrap) as admin, Producer(cluster.bootstrap, linger_ms=1) as producer:
            await admin.create_topic("mixed", assignments=[[1, 2, 3], [2, 1, 3], [3, 1, 2]])
            writer = Writer(producer, "mixed")
            await writer.more(300)
            await writer.stop()
        check(writer, await read_all(cluster.bootstrap, "mixed"))
        async with raw_queue(cluster, letters=False) as queue:
            for stub in queue.stubs.values():
                await queue.send(b"1", b"2")
                assert await work_off(queue, stub.Work(timeout=PATIENCE_S), 2) == [(b"1", 1), (b"2", 1)]
        for node_id, text in SAID.items():
            assert text in cluster.log_path(node_id).read_text().rpartition("gRPC runs ")[2].partition("\n")[0]


@pytest.mark.nightly
async def test_a_node_with_h2_leads_and_follows_with_tls_at_all_ports(tmp_path):
    secured = Secured(tmp_path, **CALM)
    secured.cluster.plan, credentials = last_without_compiled_modules(secured.cluster.plan), secured.credentials
    with secured.patched() as cluster, running(cluster):
        await healthy(cluster, credentials)
        async with (
            Admin(cluster.bootstrap, credentials=credentials) as admin,
            Producer(cluster.bootstrap, credentials=credentials, linger_ms=1) as producer,
        ):
            await admin.create_topic("mixed", assignments=[[1, 2, 3], [3, 1, 2]])
            writer = Writer(producer, "mixed")
            await writer.more(300)
            await writer.stop()
        check(writer, await read_all(cluster.bootstrap, "mixed", credentials))
        await healthy(cluster, credentials)
        assert SAID[3] in cluster.log_path(3).read_text()
