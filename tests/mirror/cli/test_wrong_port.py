"""A port of Kafka that is given as Penstock's."""

import asyncio
import struct

import pytest

from penstock.mirror.port_probe import speaks_only_kafka
from tests.refusing import REFUSING

pytestmark = pytest.mark.long


async def kafka(reader, writer):
    """Kafka takes the first four bytes for a size, and closes the connection if that is above 100 MiB."""
    [size] = struct.unpack(">i", await reader.readexactly(4))
    if size <= 100 * 2**20:
        request = await reader.readexactly(size)
        writer.write(struct.pack(">i", 10) + request[4:8] + bytes(6))
    writer.close()


async def closes(_, writer):
    writer.close()


@pytest.mark.parametrize(("serve", "expected"), [(kafka, True), (closes, False)])
async def test_only_kafka_is_called_kafka(serve, expected, monkeypatch):
    monkeypatch.setattr("penstock.mirror.port_probe.TIMEOUT_S", 60)
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        assert await speaks_only_kafka(f"127.0.0.1:{server.sockets[0].getsockname()[1]}") is expected


async def test_an_address_that_refuses_is_not():
    assert not await speaks_only_kafka(REFUSING)
