"""The event loop of a node: uvloop, with workarounds so that gRPC's events arrive in time under any load.

For each event, gRPC's thread puts the event into a queue and writes a byte into a socket. When the loop gets to the
socket, gRPC reads one byte and takes all events. So bytes are left behind where several events come in a turn of the
loop, and each costs another turn. When the socket is full (after 278 bytes on Linux), gRPC's thread blocks until most
of them were read. In a node whose turns are long because of Kafka's clients, consensus and replication then get no
events for seconds. Therefore this loop drains all bytes but one before it calls gRPC's reader.

uvloop closes the descriptor of a pipe twice: libuv does, and then the pipe's file object. If another thread has opened
a file in between, such as a segment, that file is closed. Therefore libuv gets a descriptor of its own.
"""

import os
import socket
from collections.abc import Callable
from functools import partial
from typing import IO, Any

import uvloop
from grpc._cython import cygrpc  # type: ignore[attr-defined]  # a compiled module without types

MOST_BYTES = 4_096


class NodeEventLoop(uvloop.Loop):
    """An event loop that drains gRPC's wake-up socket, and closes a pipe only once."""

    def add_reader[*Arguments](self, fd: Any, callback: Callable[[*Arguments], Any], *args: *Arguments) -> None:
        """Watch a file descriptor. gRPC's wake-up socket is drained first, as the module's docstring explains."""
        if isinstance(fd, socket.socket) and _is_grpc_callback(callback):
            super().add_reader(fd, partial(_read_most, fd, callback))
        else:
            super().add_reader(fd, callback, *args)

    async def connect_read_pipe(self, protocol_factory: Any, pipe: Any) -> Any:
        """Take over a pipe to read from. Its file object is closed at once."""
        return await super().connect_read_pipe(protocol_factory, _PipeDescriptor(pipe))

    async def connect_write_pipe(self, protocol_factory: Any, pipe: Any) -> Any:
        """Take over a pipe to write to. Its file object is closed at once."""
        return await super().connect_write_pipe(protocol_factory, _PipeDescriptor(pipe))


class _PipeDescriptor:
    """A descriptor that only libuv closes."""

    def __init__(self, pipe: IO[bytes]) -> None:
        with pipe:
            self._number = os.dup(pipe.fileno())

    def fileno(self) -> int:
        return self._number

    def close(self) -> None:
        """Do nothing: uvloop calls this after libuv has closed it."""


def _is_grpc_callback(callback: Callable[..., object]) -> bool:
    function = getattr(callback, "func", None)
    return isinstance(getattr(function, "__self__", None), cygrpc.PollerCompletionQueue)


def _read_most(wakeup_socket: socket.socket, handle: Callable[[], object]) -> None:
    pending_bytes = len(wakeup_socket.recv(MOST_BYTES, socket.MSG_PEEK))
    if pending_bytes > 1:
        wakeup_socket.recv(pending_bytes - 1)
    handle()
