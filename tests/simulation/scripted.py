"""Runs an ordinary test against a simulated cluster, on the virtual clock.

    @simulated(nodes=1, session_timeout_ms=2_000)
    async def test_something(cluster, caplog):
        async with Admin(cluster.bootstrap) as admin: ...

The nodes, the clients and the commands are the real code. While the test runs, each client that it makes has the
world's clock, network and random numbers, and so do `grpc.aio.insecure_channel` and `asyncio.run`. Nothing that needs a
thread, a process or a socket of its own reaches the cluster. docs/internals/simulation.md says when to use this.
"""

import asyncio
import contextlib
import copy
import functools
import inspect
import logging
import os
from concurrent.futures import Executor, Future
from dataclasses import replace
from types import SimpleNamespace
from unittest import mock

import grpc

from penstock import _system
from penstock.backup.locations.folder_store import FolderObjectStore
from penstock.client.clock import SystemClock
from penstock.client.consumer.processing import handler_run
from penstock.client.network.dependencies import ClientDependencies
from penstock.node.settings.config import NodeLimits
from tests.simulation.cluster import clocks, machine
from tests.simulation.cluster.checks import Checks
from tests.simulation.cluster.plan import Options
from tests.simulation.cluster.process import LAG_S
from tests.simulation.cluster.world import World
from tests.simulation.kernel.loop import SimLoop
from tests.simulation.kernel.rpc import SimChannel
from tests.simulation.outcomes.world import OutcomePlatform
from tests.simulation.store.memory import MemoryRoom

HOST = "test"
"""The host of the test and its clients."""
LIMITS = {"offsets_topic_partitions": 2, "queues_topic_partitions": 2, "transactions_topic_partitions": 2}
"""All other limits have the product's defaults."""
PATIENCE_S = 3_600
"""The virtual time after which a test counts as hanging."""
IDS_PER_CLUSTER = 10
"""Hosts are named by the ids of their nodes, so the second cluster of a test begins with node 11."""
FREE_BYTES = 1 << 40
"""What a node says about its store. The dry run of a mirror asks whether its copies would fit."""
LOG_TAIL_LINES = 40
NODE_LOGGERS = ("penstock.node", "penstock.raft", "penstock.storage")


class _Machine(machine.Machine):
    """Has the right time, and the limits of the test."""

    platform = OutcomePlatform

    def __init__(self, world, node_id):
        super().__init__(world, node_id, founding=node_id % IDS_PER_CLUSTER <= world.options.voters)
        self.clock_skew = world.time.skew_s[self.host] = -self.clock_offset

    def config(self):
        return replace(super().config(), limits=self.world.limits, tier_location=self.world.tier_location)


class _World(World):
    """Has no plan and no invariants: the test says what happens, and what must hold."""

    def __init__(self, nodes, limits):
        self.limits, self.tier_location = NodeLimits(**LIMITS | limits), ""
        super().__init__(0, (), options=Options(nodes=nodes, voters=min(nodes, 3), producers=0, consumers=0))
        self._drop_invariants()

    def beside(self, first_id, nodes, limits):
        """Return a world with other machines, which shares this one's time, network and random numbers."""
        other = copy.copy(self)
        other.limits, other.tier_location = NodeLimits(**LIMITS | limits), ""
        other.options = replace(self.options, nodes=nodes, voters=min(nodes, 3))
        other.checks = Checks(other)
        other._drop_invariants()
        other.machines = {node_id: other._machine(node_id) for node_id in range(first_id, first_id + nodes)}
        return other

    @property
    def voters(self):
        return {one.node_id: one.peer_address for one in [*self.machines.values()][: self.options.voters]}

    def _drop_invariants(self):
        for name, looks in vars(self.checks).items():
            if name.startswith("_on_"):
                looks.clear()

    def _machine(self, node_id):
        return _Machine(self, node_id)


class _HandlerThreads(Executor):
    """Runs plain handlers as the simulation runs all work of threads: a little later, and in one piece."""

    def submit(self, work, /, *arguments):
        def run():
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(work(*arguments))
                except Exception as error:  # noqa: BLE001  it goes to whoever awaits
                    future.set_exception(error)

        future = Future()
        asyncio.get_running_loop().run_in_executor(None, run)
        return future


class SimulatedCluster:
    """What a test gets in place of a `DevCluster`.

    As there, the methods block: the cluster goes on meanwhile, and the event loop of the caller does not. Other faults
    are in `world`, such as those of its `network` and of the disks of its `machines`.
    """

    def __init__(self, nodes, limits):
        self.world = _World(nodes, limits)
        self.log = []
        """The lines that the nodes have logged. They do not reach `caplog`."""
        self._worlds = [self.world]
        self._scheduler = self.world.scheduler
        self._rng = self._scheduler.rng("test")

    @property
    def bootstrap(self):
        return self.world.bootstrap

    @property
    def node_ids(self):
        return tuple(self.world.machines)

    @property
    def plan(self):
        """Has the ids and the addresses of the nodes, as a `ClusterPlan` does."""
        addresses = zip(self.node_ids, self.bootstrap.split(","), strict=True)
        return SimpleNamespace(nodes=[SimpleNamespace(node_id=node_id, client=at) for node_id, at in addresses])

    def another(self, nodes=1, tier_location="", **limits):
        """Start a further cluster on the same network and clock. It has the same name, and a UUID of its own."""
        other = copy.copy(self)
        other.world = self.world.beside(IDS_PER_CLUSTER * len(self._worlds) + 1, nodes, limits)
        other.world.tier_location = str(tier_location)
        self._worlds.append(other.world)
        other.start()
        other.wait_serving()
        return other

    # ---- nodes

    def start(self, node_ids=None):
        """Start those of these nodes (default: all) that do not run."""
        for one in self._machines(node_ids):
            self.world.start(one)

    def wait_serving(self, node_ids=None):
        """Wait until these nodes (default: all) serve."""
        self._block_until(lambda: all(one.is_serving for one in self._machines(node_ids)), "the nodes serve")

    def kill(self, node_id):
        """End a node at once. Its disk keeps what was committed."""
        if self.world.machines[node_id].is_up:
            _raise_unhandled(self.world.machines[node_id].process.loop)
        with _outside_the_loop():
            self.world.lose(self.world.machines[node_id], silently=False)

    def stop(self, node_ids=None):
        """Stop these nodes (default: all) in good order, and wait until they have ended."""
        running = [one for one in self._machines(node_ids) if one.is_up]
        for one in running:
            _raise_unhandled(one.process.loop)
            one.process.loop.call_soon(one.broker.stop)
        self._block_until(lambda: not any(one.is_up for one in running), "the nodes have ended")

    def freeze(self, node_id, seconds):
        """Let a node stand still for this time from now on, as between SIGSTOP and SIGCONT. Returns at once."""
        self.world.machines[node_id].process.loop.pause(self._scheduler.now + seconds)

    def cut(self, sender, receiver, seconds):
        """Let nothing pass from one node to another for this time from now on. Returns at once."""
        way = [machine.host for machine in self._machines([sender, receiver])]
        self.world.network.cut(*way)
        self._scheduler.after(seconds, self.world.network.heal, *way)

    def _machines(self, node_ids):
        return [self.world.machines[node_id] for node_id in node_ids or self.node_ids]

    # ---- time

    def time(self):
        """Stand in for `time.time`. All nodes and clients have this time."""
        return clocks.EPOCH_S + self._scheduler.now

    def sleep(self, seconds):
        """Stand in for `time.sleep`."""
        with _outside_the_loop():
            self.world.pass_time(seconds)

    def run(self, coroutine):
        """Stand in for `asyncio.run`. A coroutine may call this too, as it would run a command and wait for its end."""
        loop = SimLoop(self._scheduler, HOST, lambda: LAG_S * self._rng.random())
        task = loop.create_task(coroutine)
        try:
            self._block_until(task.done, "the test or its command has ended", task)
            if left := asyncio.all_tasks(loop):
                for one in sorted(left, key=hash):
                    one.cancel()
                self._block_until(lambda: all(one.done() for one in left), "the tasks that were left have ended")
        finally:
            with _outside_the_loop():
                loop.close()
        result = task.result()
        _raise_unhandled(loop)
        return result

    def _block_until(self, holds, what, task=None):
        if not holds():
            with _outside_the_loop():
                self._scheduler.run_until(self._scheduler.now + PATIENCE_S, holds)
        if not holds():
            where = "" if task is None else f"\n{asyncio.format_call_graph(task)}"
            raise AssertionError(f"waited {PATIENCE_S} s in vain until {what}{where}")

    # ---- what is replaced while the test runs

    @contextlib.contextmanager
    def running(self):
        """Put the world in place of the machine, and start the nodes."""
        with contextlib.ExitStack() as stack:
            stack.enter_context(clocks.in_place(self.world.time, self._scheduler))
            for owner, name, stand_in in self._stand_ins():
                stack.enter_context(mock.patch.object(owner, name, stand_in))
            stack.callback(self._close)
            try:
                self.start()
                self.wait_serving()
                yield self
                for one in (one for world in self._worlds for one in world.machines.values()):
                    if one.is_up:
                        _raise_unhandled(one.process.loop)
            except BaseException as error:
                error.add_note("\n".join(["the last lines of the nodes' logs:", *self.log[-LOG_TAIL_LINES:]]))
                raise

    def _close(self):
        for world in self._worlds:
            world._close()

    def _stand_ins(self):
        handle, read_range = logging.Logger.handle, FolderObjectStore.read_range

        def handle_apart(logger, record):
            host = _running_host()
            if host == HOST or (host is None and not record.name.startswith(NODE_LOGGERS)):
                handle(logger, record)
            else:
                self.log.append(f"{self._scheduler.now:.3f} {host} {logging.Formatter().format(record)}")

        dependencies = functools.partialmethod(
            ClientDependencies.__init__,
            rng=self._rng,
            dial=lambda address, _credentials, options: self._channel(address, options),
            unique=lambda: f"{self._rng.getrandbits(128):032x}",
            uses_tls=_uses_no_tls,
            watchdog=None,
            watches_exit=False,
        )
        return [
            (ClientDependencies, "__init__", dependencies),
            (SystemClock, "monotonic_ms", lambda _: int(self._scheduler.now * 1000)),
            (SystemClock, "wall_ms", lambda _: int(self.time() * 1000)),
            (grpc.aio, "insecure_channel", self._channel),
            (asyncio, "run", self.run),
            (logging.Logger, "handle", handle_apart),
            (MemoryRoom, "free_bytes", FREE_BYTES),
            # The files of a backup get the virtual time instead of a sync, and no read has a thread of its own.
            (_system, "sync_file", lambda descriptor: os.utime(descriptor, (self.time(), self.time()))),
            (FolderObjectStore, "read_range", lambda *given, **_: read_range(*given, retries=True)),
            (handler_run, "handler_threads", lambda *_, **__: _HandlerThreads()),
            # Other worlds turn some batches into Kafka's, and repeat calls of the controller.
            (machine, "take_from_kafka_too", lambda _: None),
            (machine, "has_late_calls", lambda _: False),
        ]

    def _channel(self, target, options=()):
        return SimChannel(self.world.network, _running_host(), target, options)


def simulated(nodes=3, *, fixture=None, **limits):
    """Decorate a test, `async` or not. Its first parameter gets a new `SimulatedCluster`; the others are pytest's.

    `fixture` is an asynchronous generator that gets the cluster. An `async` test then gets what it yields instead.
    """

    def decorate(test):
        async def with_fixture(cluster, *arguments, **named):
            async with contextlib.asynccontextmanager(fixture)(cluster) as value:
                await test(value, *arguments, **named)

        @functools.wraps(test)
        def run(*arguments, **named):
            with SimulatedCluster(nodes, limits).running() as cluster:
                result = (test if fixture is None else with_fixture)(cluster, *arguments, **named)
                if inspect.iscoroutine(result):
                    cluster.run(result)

        signature = inspect.signature(test)
        run.__signature__ = signature.replace(parameters=list(signature.parameters.values())[1:])
        return run

    return decorate


@contextlib.contextmanager
def _outside_the_loop():
    """Let the loops of other processes run, although a task of this one is under way."""
    loop = asyncio._get_running_loop()
    task = None if loop is None else asyncio.current_task(loop)
    if task is not None:
        asyncio._leave_task(loop, task)
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)
        if task is not None:
            asyncio._enter_task(loop, task)


def _running_host():
    return getattr(asyncio._get_running_loop(), "name", None)


def _raise_unhandled(loop):
    for context in loop.errors:
        raise AssertionError(f"the loop of {loop.name} was told: {context['message']}") from context.get("exception")


async def _uses_no_tls(_):
    return False
