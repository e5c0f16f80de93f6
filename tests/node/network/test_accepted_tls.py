"""TLS on accepted connections, on both event loops: what arrives, in which order, and how a connection ends."""

import asyncio
import contextlib
import random
import ssl
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import wraps
from pathlib import Path

import pytest
import uvloop

from penstock.client.local.ports import free_ports
from penstock.node.network import accepted_tls
from penstock.node.network.accepted_tls import MAX_RECORD_BYTES, SMALL_READ_BYTES, TlsTransport
from penstock.node.network.tls.credentials import ClientListenerTls
from penstock.node.network.tls.port import open_port
from penstock.node.settings.config import Endpoint
from penstock.node.settings.tls import ClientTlsSettings
from tests.certificates import Authority
from tests.node.network.stepped_tls import SteppedClient
from tests.waiting import spin_until

pytestmark = pytest.mark.long

DATA = random.Random(1).randbytes(1_000_000)


class Keeper(asyncio.BufferedProtocol):
    """Keeps what arrives. With `is_hesitant`, it pauses after each piece until the next turn."""

    def __init__(self) -> None:
        self.space, self.data, self.events, self.is_hesitant = bytearray(5_000), bytearray(), [], False
        self.transport: TlsTransport | None = None

    def connection_made(self, transport: TlsTransport) -> None:
        self.transport = transport
        transport.limit_reads(SMALL_READ_BYTES, may_grow=True)

    def get_buffer(self, _: int) -> memoryview:
        assert not self.transport._is_paused
        return memoryview(self.space)

    def buffer_updated(self, nbytes: int) -> None:
        self.data += self.space[:nbytes]
        if self.is_hesitant:
            self.transport.pause_reading()
            asyncio.get_running_loop().call_soon(self.transport.resume_reading)

    def eof_received(self) -> None:
        self.events.append(f"end after {len(self.data)}")

    def connection_lost(self, _: Exception | None) -> None:
        self.events.append("lost")

    def pause_writing(self) -> None:
        self.events.append("full")

    def resume_writing(self) -> None:
        self.events.append("room")


@contextlib.asynccontextmanager
async def connected(
    folder: Path, version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3, count: int = 1
) -> AsyncIterator[list[tuple[SteppedClient, Keeper]]]:
    authority, (number,), keepers, pairs = Authority(folder), free_ports(1), [], []
    files, context = authority.issue("node"), authority.context()
    context.maximum_version = version
    tls = ClientListenerTls(ClientTlsSettings(files.certificate, files.key))
    port = await open_port(Endpoint("127.0.0.1", number), lambda: keepers.append(Keeper()) or keepers[-1], tls)
    try:
        async with asyncio.timeout(60):
            for _ in range(count):
                client = await SteppedClient.connect(number, context)
                await client.hello()
                await client.finish()
                await spin_until(lambda: keepers[-1].transport)
                pairs.append((client, keepers[-1]))
            yield pairs
    finally:
        port.close()
        for client, keeper in pairs:
            client.writer.transport.abort()
            await spin_until(lambda keeper=keeper: "lost" in keeper.events)
    assert not accepted_tls._large


def on_both_loops(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    @wraps(test)
    def run(**arguments: object) -> None:
        asyncio.run(test(**arguments))
        uvloop.run(test(**arguments))

    return run


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
@pytest.mark.parametrize("is_hesitant", [False, True])
@on_both_loops
async def test_all_arrives_in_order_and_then_the_end(
    tmp_path: Path, version: ssl.TLSVersion, is_hesitant: bool
) -> None:
    async with connected(tmp_path, version) as [(client, keeper)]:
        keeper.is_hesitant = is_hesitant
        client.writer.write(client.sealed(DATA) + client.goodbye())
        await spin_until(lambda: "lost" in keeper.events)
        assert (keeper.data, keeper.events) == (DATA, [f"end after {len(DATA)}", "lost"])


@on_both_loops
async def test_connections_that_share_the_buffers_get_their_own_records_however_they_are_cut(tmp_path: Path) -> None:
    async with connected(tmp_path, count=2) as pairs:
        contents, chance = [DATA[:40_000], DATA[-40_000:]], random.Random(2)
        left = [
            client.sealed(one[:9]) + client.sealed(one[9:]) for (client, _), one in zip(pairs, contents, strict=True)
        ]
        while any(left):
            for at, (client, _) in enumerate(pairs):
                size = chance.choice([1, 2, 5, 700])
                client.writer.write(left[at][:size])
                left[at] = left[at][size:]
                await asyncio.sleep(0)
        await spin_until(lambda: all(len(keeper.data) == 40_000 for _, keeper in pairs))
        assert [keeper.data for _, keeper in pairs] == contents


@on_both_loops
async def test_a_close_sends_all_although_the_client_goes_on_sending(tmp_path: Path) -> None:
    async with connected(tmp_path) as [(client, keeper)]:
        keeper.transport.pause_reading()
        keeper.transport.writelines([DATA] * 12)
        assert (keeper.events, keeper.transport.get_write_buffer_size() > 0) == (["full"], True)
        keeper.transport.close()
        keeper.transport._shutdown.cancel()
        client.writer.write(client.sealed(DATA))
        assert await client.read(13 * len(DATA)) == DATA * 12
        assert not keeper.data


@on_both_loops
async def test_a_close_ends_although_the_client_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accepted_tls, "SHUTDOWN_S", 0)
    async with connected(tmp_path) as [(_, keeper)]:
        keeper.transport.close()
        left, keeper.transport = weakref.ref(keeper.transport), None
        await spin_until(lambda: left() is None)
        assert keeper.events == ["lost"]


@pytest.mark.parametrize("harm", ["changed", "repeated", "too long", "cut off"])
@on_both_loops
async def test_a_bad_record_ends_the_connection_and_is_no_orderly_end(tmp_path: Path, harm: str) -> None:
    async with connected(tmp_path) as [(client, keeper)]:
        client.writer.write(first := client.sealed(b"first"))
        await spin_until(lambda: keeper.data)
        record = client.sealed(b"second")
        bad = {
            "changed": record[:-1] + bytes([record[-1] ^ 1]),
            "repeated": first,
            "too long": record[:3] + MAX_RECORD_BYTES.to_bytes(2),
            "cut off": record[:-1],
        }
        client.writer.write(bad[harm])
        if harm == "cut off":
            client.writer.write_eof()
        await spin_until(lambda: keeper.events)
        assert (keeper.data, keeper.events) == (b"first", ["lost"])
