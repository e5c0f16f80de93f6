"""A connection to an HTTP listener, in memory."""

import asyncio
from typing import Any

from penstock.node.network.http_server import HttpListener


class Wire(asyncio.Transport):
    """The transport of a client that has sent these bytes. One that is deaf takes no more than the first write."""

    def __init__(self, listener: HttpListener, sent: bytes = b"", *, is_deaf: bool = False) -> None:
        super().__init__({"peername": ("127.0.0.1", 5000)})
        self.received = b""
        self.ended = asyncio.Event()
        self._is_deaf = is_deaf
        self.connection = listener._connect(listener)
        self.connection.connection_made(self)
        if sent:
            self.connection.data_received(sent)

    def write(self, data: Any) -> None:
        self.received += data
        if self._is_deaf:
            self.connection.pause_writing()

    def can_write_eof(self) -> bool:
        return False

    def is_closing(self) -> bool:
        return self.ended.is_set()

    def close(self) -> None:
        if not self.ended.is_set():
            self.ended.set()
            asyncio.get_running_loop().call_soon(self.connection.connection_lost, None)

    def _ignore(self, *_: Any) -> None:
        pass

    abort = close
    pause_reading = resume_reading = set_write_buffer_limits = _ignore
