"""The calls that a simulated server passes on as lists, without handlers: see `node.network.loop_grpc.whole_calls`.

As there, the server keeps no timer for such a call. Whoever takes it must end it at its deadline.
"""

import math

import grpc

from tests.simulation.kernel.rpc_wire import STATUS


class ListedCall:
    """A unary call whose method and metadata a handler has authorized on its connection."""

    def __init__(self, connection, frame, authorization, trailers):
        _, self._number, _, _, timeout, self.message = self._frame = frame
        self._connection, self._trailers, self.authorization = connection, trailers, authorization
        self.deadline_s = math.inf if timeout is None else connection.loop.time() + timeout
        self.on_leave = None
        self.on_end = lambda: None
        """For a test that watches how long the call is open."""
        self.is_over = False

    def respond(self, message):
        self._end((STATUS, self._number, grpc.StatusCode.OK, "", self._trailers, message))

    def refuse(self, code, details, trailers):
        if self._connection.loop.time() >= self.deadline_s:
            code, details, trailers = grpc.StatusCode.DEADLINE_EXCEEDED, "Deadline Exceeded", ()
        self._end((STATUS, self._number, code, details, tuple(trailers), None))

    def serve_alone(self):
        self._end()
        timeout = None if self.deadline_s == math.inf else max(0.0, self.deadline_s - self._connection.loop.time())
        self._connection.serve((*self._frame[:4], timeout, self.message))

    def leave(self):
        """The client is gone, or wants no answer any more."""
        if self.on_leave is not None:
            self.on_leave()
        self._end()

    def stop(self):
        """The server cancels the call."""
        self._connection.wire.send(
            (STATUS, self._number, grpc.StatusCode.UNAVAILABLE, "Cancelling all calls", (), None)
        )
        self.leave()

    def _end(self, status=None):
        assert not self.is_over, "a call has ended twice"
        self.is_over, self.on_leave = True, None
        del self._connection.listed[self._number]
        self.on_end()
        if status is not None:
            self._connection.wire.send(status)


class CallLists:
    """The calls that have arrived at a server in this turn of its loop."""

    def __init__(self):
        self._arrived = []

    def add(self, call, loop):
        if not self._arrived:
            loop.call_soon(self._pass_on)
        self._arrived.append(call)

    def _pass_on(self):
        lists, arrived, self._arrived = {}, self._arrived, []
        for call in arrived:
            if not call.is_over:
                lists.setdefault(call.authorization.take, []).append(call)
        for take, calls in lists.items():
            take(calls)
