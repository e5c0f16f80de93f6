"""Kafka's port of a simulated node: the real listener and connections, on the simulated network.

A world has it only if its plan has crowds of Kafka's producers (see `kafka_crowds`).
"""

import asyncio
import contextlib
from types import SimpleNamespace
from unittest import mock

from penstock.node.kafka.records import produce
from penstock.node.kafka.server.connection import KafkaConnection
from penstock.node.listeners import startup

KAFKA_PORT = 19092
LISTED = "Kafka batches in lists"
SIDE_BY_SIDE = "Kafka batches in lists, while another partition had one"


class _Transport(asyncio.Transport):
    """The node's side of a connection. Clients read at once, and send too little to be held back."""

    def __init__(self, end, protocol, loop):
        super().__init__({"peername": (end.peer.host, 0)})
        self._end, self._protocol, self._loop = end, protocol, loop
        self._is_closing = False
        loop.call_soon(protocol.connection_made, self)
        end.on_frame = lambda data: loop.call_soon(self._receive, data)
        end.on_close = lambda _: loop.call_soon(self.close)

    def _receive(self, data):
        if not self._is_closing:
            self._protocol.get_buffer(-1)[: len(data)] = data
            self._protocol.buffer_updated(len(data))

    def write(self, data):
        self._end.send(bytes(data))

    def writelines(self, list_of_data):
        self._end.send(b"".join(list_of_data))

    def close(self):
        if not self._is_closing:
            self._is_closing = True
            self._end.close()
            self._loop.call_soon(self._protocol.connection_lost, None)

    abort = close

    def is_closing(self):
        return self._is_closing

    def get_write_buffer_size(self):
        return 0

    def set_write_buffer_limits(self, high=None, low=None):
        """There is no buffer."""


async def open_port(node, parts, machine, stack: contextlib.AsyncExitStack) -> None:
    """Serve Kafka's clients until `stack` ends, and count the batches that wait in lists."""
    world, loop = machine.world, asyncio.get_running_loop()
    listener = startup._kafka(node, parts, SimpleNamespace(client=None))
    await startup._start(listener, None, "listen.kafka", stack)
    lists = listener._shared.limits.append_lists
    add = lists.add

    def count_and_add(*arguments):
        world.checks.count(LISTED)
        if len(lists.open) > 1:
            world.checks.count(SIDE_BY_SIDE)
        add(*arguments)

    lists.add = count_and_add
    world.network.listen(machine.host, KAFKA_PORT, lambda end: _Transport(end, KafkaConnection(listener._shared), loop))
    stack.callback(world.network.unlisten, machine.host, KAFKA_PORT)


def in_place():
    """Return a context in which checking a batch takes no time, so that no trace depends on the machine."""
    return mock.patch.object(produce, "perf_counter", float)
