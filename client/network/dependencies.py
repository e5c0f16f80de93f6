"""What the client gets from its environment: time, random numbers, unique names and channels.

Nothing else differs between two runs of a client. So a simulator that replaces these, and runs an event loop in virtual
time, can repeat a run exactly. They are set before `open` and do not change afterwards.
"""

import os
import random
import uuid
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field

import grpc

from penstock.client.clock import Clock, SystemClock
from penstock.client.network.advertised import NodeAddressOf, as_advertised
from penstock.client.network.channels import ChannelOptions, dial
from penstock.client.network.heartbeat_thread import HeartbeatChannel, HeartbeatThread
from penstock.client.security.probe import uses_tls

type Dial = Callable[[str, grpc.ChannelCredentials | None, ChannelOptions], grpc.aio.Channel]
"""Makes a channel to an address. It does not connect yet."""
type StartWatchdog = Callable[[Clock, Callable[[str], HeartbeatChannel]], HeartbeatThread]
"""Starts the thread that sends a group member's heartbeats while the event loop is blocked. The second argument makes
its channels."""


def unique() -> str:
    """Make a unique name, for request ids and member ids."""
    return uuid.uuid4().hex


def _chance() -> random.Random:
    return random.Random()  # noqa: S311 - for jitter and for choosing partitions, not for secrets


@dataclass(frozen=True, slots=True)
class ClientDependencies:
    """The clock, random numbers, unique names and channels of a client. The defaults are the real ones."""

    clock: Clock = field(default_factory=SystemClock)
    rng: random.Random = field(default_factory=_chance)
    dial: Dial = dial
    unique: Callable[[], str] = unique
    uses_tls: Callable[[str], Awaitable[bool]] = uses_tls
    """Asks whether a broker uses TLS."""
    watchdog: StartWatchdog | None = HeartbeatThread
    """Starts the heartbeat thread. With None, there is no such thread, and none for the leases of a queue's worker."""
    watches_exit: bool = True
    """A producer that is open when its event loop or its process ends is closed then."""
    environment: Mapping[str, str] = field(default_factory=lambda: os.environ)
    """The environment variables, which name the certificates of clients that are given none."""
    address_of: NodeAddressOf = as_advertised
    """Returns the address at which a node is called. A client inside a node calls the others by their ids."""
