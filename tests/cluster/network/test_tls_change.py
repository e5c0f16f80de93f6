"""A running cluster begins to use TLS, one node after the other, and a producer notices nothing."""

import asyncio
from pathlib import Path

import grpc
import pytest

from penstock.client import Admin, Producer
from tests.cluster.conftest import CALM
from tests.cluster.network.securing import NODES, Secured
from tests.cluster.reading import create_topic, healthy, read_all
from tests.cluster.writing import Writer, check
from tests.nodes import running

pytestmark = pytest.mark.nightly

STOP_S = 90.0


async def test_a_running_cluster_changes_over(tmp_path: Path) -> None:
    secured = Secured(tmp_path, shutdown_grace_ms=60_000, **CALM)
    secured.settings = dict.fromkeys(NODES, "")
    bootstrap, credentials = secured.cluster.bootstrap, secured.credentials
    with secured.patched() as cluster, running(cluster):
        async with Admin(bootstrap) as admin:
            for topic in ("plain", "encrypted"):
                await create_topic(admin, topic, 6)
        async with Producer(bootstrap, linger_ms=1) as producer:
            writer = Writer(producer, "plain")
            for mode in ("accepted", "used", "required"):
                await restart(secured, secured.table(plaintext=True, mode=mode), writer, None)
            await writer.stop()
        assert writer.unknown == set()
        check(writer, await read_all(bootstrap, "plain", credentials))
        async with Producer(bootstrap, credentials=credentials, linger_ms=1) as producer:
            writer = Writer(producer, "encrypted")
            await restart(secured, secured.table(plaintext=False, mode="required"), writer, credentials)
            await writer.stop()
        assert writer.unknown == set()
        check(writer, await read_all(bootstrap, "encrypted", credentials))


async def restart(secured: Secured, table: str, writer: Writer, credentials: grpc.ChannelCredentials | None) -> None:
    """Restart one node after the other with these settings, while the writer goes on."""
    cluster = secured.cluster
    for node_id in NODES:
        secured.settings[node_id] = table
        assert await asyncio.to_thread(cluster.stop, [node_id], STOP_S) == []
        cluster.start([node_id])
        await asyncio.to_thread(cluster.wait_serving)
        await healthy(cluster, credentials)
        await writer.more(100)
