"""The interface between the broker and each subsystem of a node. Loop thread only.

A subsystem gets what it needs when it is made, and overrides only the methods that it has a use for. The broker calls
each method on all subsystems, in the order of `Subsystems`.
"""

import contextlib
import inspect
from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

import grpc

from penstock.node.cluster.multiplexer import CallbackHandler, MultiplexedHandler
from penstock.node.cluster.vitals.conditions import HealthCondition
from penstock.node.coordinators.internal_log.local_coordinators import LocalCoordinators
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.protocol.count_limits import Count
from penstock.raft.metadata.image import MetadataImage

type Ticks = Mapping[str, Callable[[int], object]]
"""Periodic steps, which get the monotonic time in ms. If one fails, the log says "cannot " and its key."""


class BrokerStartError(Exception):
    """The node cannot start. The message says why."""


@dataclass(frozen=True, slots=True)
class ServiceRegistry:
    """The places to which a subsystem adds its gRPC services."""

    client: grpc.aio.Server
    """The server for clients."""
    peer: grpc.aio.Server
    """The server for other nodes."""
    reader: MetadataReader
    """Gives services the metadata, at least as new as their caller asks."""
    multiplexed: dict[str, MultiplexedHandler] = field(default_factory=dict)
    """The calls of other nodes that share one stream, by method."""
    multiplexed_callbacks: dict[str, CallbackHandler] = field(default_factory=dict)
    """The same, for handlers that answer through a callback, and so need no task for each call."""
    for_remote_subscriptions: list[grpc.GenericRpcHandler] = field(default_factory=list)
    """Public services that the server for other nodes offers too, without ACLs.

    A node runs a consumer for each Subscribe stream, which calls them at other nodes (subscriptions/relayed.py).
    """


class Subsystem:
    """One feature of a node, connected."""

    def add_services(self, services: ServiceRegistry) -> None:
        """Add the gRPC services, before the node listens."""

    def ticks(self) -> Ticks:
        """Return the steps that run every TICK_MS."""
        return {}

    def tasks(self) -> Iterable[Coroutine[None, None, None]]:
        """Return the work that runs until the node stops."""
        return ()

    def conditions(self) -> Iterable[HealthCondition]:
        """Return what is wrong now. Called at each tick. Each reason needs a row in `health_advice.CONDITIONS`."""
        return ()

    def costly_conditions(self) -> Iterable[HealthCondition]:
        """Do the same as `conditions`, but only every few seconds, and when somebody asks for the node's health."""
        return ()

    def counts(self) -> Iterable[Count]:
        """Return how much is used of each limit on a number of things. Called with `costly_conditions`."""
        return ()

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """The metadata has changed."""

    def on_session(self, node_epoch: int | None, serving: bool) -> None:
        """The node has a new registration, or has begun or ceased to serve."""

    def on_first_served(self) -> None:
        """The node serves for the first time since its start, so its metadata is current."""

    def on_drained(self) -> None:
        """The node stops, and its leaderships have had their time to move away. It still listens."""

    async def close(self) -> None:
        """Release everything. The listeners and the subsystems that were made later are closed already."""


class CoordinatingSubsystem(Subsystem):
    """A subsystem whose coordinators run where this node leads a partition of their internal topic."""

    coordinators: LocalCoordinators[Any]

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """See Subsystem."""
        self.coordinators.on_image(old, new)

    def on_session(self, node_epoch: int | None, serving: bool) -> None:
        """See Subsystem."""
        del node_epoch, serving
        self.coordinators.refresh()

    def on_drained(self) -> None:
        """See Subsystem."""
        self.coordinators.close()


async def close_all(*closers: Callable[[], object]) -> None:
    """Call these functions in order, and await those that need it. One that fails does not keep the rest from it."""

    async def call(close: Callable[[], object]) -> None:
        if inspect.isawaitable(result := close()):
            await result

    async with contextlib.AsyncExitStack() as stack:
        for close in reversed(closers):
            stack.push_async_callback(call, close)
