"""The event loop wakes up for large pieces of long requests, and for all of them."""

import asyncio
import socket
import ssl
from pathlib import Path

import pytest

from penstock.node.kafka.server.frames import BUFFER_BYTES, FrameReader
from penstock.node.kafka.server.reading import PIECE_BYTES, ReceiveLowWatermark
from tests.certificates import Authority

pytestmark = pytest.mark.long

SIZE = 200_000
REQUEST = SIZE.to_bytes(4, "big") + bytes(SIZE)


class Receiver(asyncio.BufferedProtocol):
    """The part of a connection that receives."""

    def __init__(self) -> None:
        self.frames = FrameReader(memoryview(bytearray(BUFFER_BYTES)))
        self.missing: asyncio.Queue[int] = asyncio.Queue()

    def connection_made(self, transport) -> None:
        self.socket = transport.get_extra_info("socket")
        self.gathering = ReceiveLowWatermark(transport)

    def get_buffer(self, _: int) -> memoryview:
        return self.frames.free_space()

    def buffer_updated(self, count: int) -> None:
        self.frames.received(count)
        while self.frames.following() is not None:
            pass
        self.gathering.expect(self.frames.missing_bytes)
        self.missing.put_nowait(self.frames.missing_bytes)

    async def least_when_missing(self, count: int) -> int:
        """Wait until so much is missing. Return how much must arrive before the loop is told again."""
        async with asyncio.timeout(60):
            while await self.missing.get() != count:
                pass
        return self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT)


async def connect(receiver: Receiver, context: ssl.SSLContext | None = None) -> tuple:
    """Return the client's end, without TLS, and what keeps the port open."""
    port = await asyncio.get_running_loop().create_server(lambda: receiver, "127.0.0.1", 0, ssl=context)
    return *await asyncio.open_connection(*port.sockets[0].getsockname()), port


async def test_the_loop_is_told_of_large_pieces_and_of_the_end():
    receiver = Receiver()
    _, writer, port = await connect(receiver)
    writer.write(REQUEST[:100])
    assert await receiver.least_when_missing(len(REQUEST) - 100) == PIECE_BYTES
    writer.write(REQUEST[100:])
    assert await receiver.least_when_missing(0) == 1
    receiver.gathering.expect(1000)
    assert receiver.socket.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 1000
    writer.close()
    port.close()


async def test_what_cannot_be_decrypted_yet_is_not_awaited_again(tmp_path: Path):
    """A part of a TLS record has arrived. Of the request as much is missing as before, but less has yet to arrive."""
    authority = Authority(tmp_path)
    files = authority.issue("node")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(files.certificate, files.key)
    receiver = Receiver()
    reader, writer, port = await connect(receiver, context)
    arrived, leaving = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = authority.context().wrap_bio(arrived, leaving, server_hostname="127.0.0.1")
    while True:
        try:
            client.do_handshake()
            break
        except ssl.SSLWantReadError:
            writer.write(leaving.read())
            arrived.write(await reader.read(BUFFER_BYTES))
    head, last = REQUEST[:-16_000], REQUEST[-16_000:]
    while head:
        head = head[client.write(head) :]
    whole = leaving.read()
    client.write(last)
    encrypted = leaving.read()
    writer.write(whole + encrypted[:-1000])
    await receiver.least_when_missing(len(last))
    writer.write(encrypted[-1000:])
    assert await receiver.least_when_missing(0) == 1
    writer.close()
    port.close()
