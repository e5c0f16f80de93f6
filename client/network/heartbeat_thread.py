"""Sends a group member's heartbeats from a thread while the application blocks the event loop.

The thread wakes a few times in each heartbeat interval. If the loop has not run for more than an interval, the thread
sends a heartbeat on its own channel. It does not raise the request's count of polls: a member that blocks the loop for
longer than max_poll_interval still loses its partitions. The threads exchange one immutable value in each direction.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import NamedTuple, cast

import grpc

from penstock.client import green
from penstock.client.clock import Clock
from penstock.client.network.callee import ClusterIdentityGuard
from penstock.client.network.channels import BlockingChannel
from penstock.client.network.failures import error_of_call
from penstock.protocol.address import address_text
from penstock.protocol.reasons import Reason

METHOD = "/penstock.v1.GroupService/Heartbeat"
CALL_TIMEOUT_S = 3.0
LOOKS_PER_INTERVAL = 4


@dataclass(frozen=True, slots=True)
class HeartbeatSnapshot:
    """The heartbeat that the event loop leaves for the thread each time it runs."""

    alive_ms: int
    address: str
    """The coordinator's address. If it is empty, no heartbeats are sent."""
    interval_ms: int
    request: bytes
    """A serialized HeartbeatRequest."""


class HeartbeatChannel(NamedTuple):
    """The thread's channel to a coordinator, and the cluster that its calls name."""

    channel: BlockingChannel
    cluster: ClusterIdentityGuard


class HeartbeatThread:
    """The thread that sends a member's heartbeats while the event loop is blocked.

    Used from the event loop. `dial` makes a channel to an address. `close` ends the thread.
    """

    def __init__(self, clock: Clock, dial: Callable[[str], HeartbeatChannel]) -> None:
        self.acknowledged_ms = 0
        """When the last acknowledged heartbeat was sent."""
        self._clock = clock
        self._dial = dial
        self._beat = HeartbeatSnapshot(0, "", 1_000, b"")
        self._goes_on = green.native_lock()
        """A lock that is held until `close`."""
        self._goes_on.acquire()
        self._channel: tuple[str, HeartbeatChannel] | None = None
        make = threading.Thread if green.library() is None else green.NativeThread
        self._thread = make(target=self._run, name="penstock-heartbeats", daemon=True)
        self._thread.start()

    def alive(self, beat: HeartbeatSnapshot) -> None:
        """Note that the event loop runs."""
        self._beat = beat

    def close(self) -> None:
        """End the thread. It may finish its present call first."""
        if self._goes_on.locked():
            self._goes_on.release()

    def _run(self) -> None:
        sent_ms, snapshot_address, address = 0, "", ""
        while not self._goes_on.acquire(timeout=self._beat.interval_ms / LOOKS_PER_INTERVAL / 1000):
            beat, now_ms = self._beat, self._clock.monotonic_ms()
            if beat.address and now_ms - max(beat.alive_ms, sent_ms) > beat.interval_ms:
                # A redirect that `_send` has followed holds until the event loop names another coordinator.
                if snapshot_address != beat.address:
                    snapshot_address = address = beat.address
                sent_ms = now_ms
                address = self._send(address, beat, now_ms)
            elif beat.alive_ms > sent_ms:
                self._close()  # nothing would answer the node's pings
        self._close()
        green.end_hub()

    def _send(self, address: str, beat: HeartbeatSnapshot, now_ms: int) -> str:
        """Send a heartbeat. Return the address for the next one."""
        try:
            channel, cluster = self._channel_to(address)
            channel.call(METHOD, beat.request, cluster.named, CALL_TIMEOUT_S)
        except OSError:  # the process has no descriptor left for the channel's event loop
            return address
        except grpc.RpcError as failure:
            # The event loop deals with all other errors when it runs again.
            error = error_of_call(cast(grpc.Call, failure), write=False)
            if error.reason in {Reason.NOT_SERVING, Reason.NOT_COORDINATOR}:
                self._close()  # so that the next channel uses the present certificates, and looks the name up again
            if error.reason is Reason.NOT_COORDINATOR and error.metadata.get("host"):
                return address_text(error.metadata["host"], error.metadata.get("port", ""))
            return address
        self.acknowledged_ms = now_ms
        return address

    def _channel_to(self, address: str) -> HeartbeatChannel:
        if self._channel is None or self._channel[0] != address:
            self._close()
            self._channel = (address, self._dial(address))
        return self._channel[1]

    def _close(self) -> None:
        if self._channel is not None:
            self._channel[1].channel.close()
            self._channel = None
