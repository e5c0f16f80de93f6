"""A node converts the store of an older version before it serves, and so do the commands for a stopped node."""

import asyncio
import contextlib
import subprocess
import sys

import pytest

from penstock.client.local.plan import node_config
from penstock.client.local.ports import free_ports
from penstock.storage import Store
from penstock.storage.conversion import LEGACY_FILE
from tests.commands import penstockd
from tests.node.parts.converting_node import HANGS
from tests.node.parts.test_store_compaction import ROOT, SERVES, said
from tests.node.test_main import Node
from tests.storage.old_format import turn_old
from tests.storage.support import append, batch, new_log

pytestmark = pytest.mark.long


@pytest.fixture
def node(tmp_path):
    node = Node(tmp_path)
    node.plan = node.plan.with_metrics(free_ports(1))
    node.config.write_text(node_config(node.plan, node.plan.nodes[0], node.data))
    node.format("--new-cluster")
    store = Store.open(node.data / "store")
    append(store, new_log(store), batch(0))
    turn_old(store)
    return node


@contextlib.asynccontextmanager
async def started(node, module):
    command = [sys.executable, "-m", module, "start", "--config", str(node.config)]
    process = await asyncio.create_subprocess_exec(*command, stderr=subprocess.PIPE, cwd=ROOT)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
            await process.communicate()


async def get(node, path):
    reader, writer = await asyncio.open_connection("127.0.0.1", node.plan.nodes[0].metrics_port)
    with contextlib.closing(writer):
        writer.write(f"GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n".encode())
        answer = await reader.read()
    return int(answer.split()[1]), answer.partition(b"\r\n\r\n")[2].decode()


async def test_it_is_alive_but_not_ready_stops_at_sigterm_and_goes_on_at_the_next_start(node):
    async with started(node, "tests.node.parts.converting_node") as process:
        assert "converting the store" in await said(process, HANGS)
        assert await get(node, "/health/live") == (200, "live\n")
        assert await get(node, "/health/ready") == (503, "not ready: the node converts its store\n")
        process.terminate()
        await said(process, "stopping while the store is converted")
        await process.communicate()
        assert (process.returncode, (node.data / "store" / LEGACY_FILE).exists()) == (0, True)
    async with started(node, "penstock.node.main") as process:
        assert "converted the store" in await said(process, SERVES)
        assert "converts" not in (await get(node, "/health/ready"))[1]
    assert not (node.data / "store" / LEGACY_FILE).exists()


def test_a_command_for_a_stopped_node_says_that_it_converts(node):
    done = penstockd("check-store", "--config", str(node.config))
    assert (done.code, "converting the store" in done.err, "has no damaged records" in done.out) == (0, True, True)
