"""The shell of a session: sends the core's requests, watches the metadata, and reports changes. Loop thread only."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine
from typing import Protocol

from penstock.internal.v1 import controller_pb2 as controller
from penstock.node.cluster.session.core import Accepted, InView, Output, SendHeartbeat, SendRegister, SessionCore
from penstock.node.cluster.session.registration import RegistrationSource
from penstock.node.process.clock import monotonic_ms, occasion, wall_ms
from penstock.node.settings.config import Limits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import KAFKA_LEVEL
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import View
from penstock.v1 import common_pb2

_log = logging.getLogger(__name__)

_NOT_HEARD = {Reason.NO_CONTROLLER, Reason.OUTCOME_UNKNOWN, Reason.OVERLOADED, Reason.INTERNAL}


class ControllerLink(Protocol):
    """The methods of ControllerClient that a session uses."""

    async def register(self, request: controller.RegisterRequest, timeout_s: float) -> controller.RegisterResponse:
        """Register this node."""
        ...

    async def heartbeat(self, request: controller.HeartbeatRequest, timeout_s: float) -> controller.HeartbeatResponse:
        """Send a heartbeat."""
        ...

    async def leave(self, node_id: int, node_epoch: int, timeout_s: float) -> None:
        """Report that this node no longer serves."""
        ...


class Session:
    """Start it once the metadata view and the peers' addresses are available. Callbacks run on the loop."""

    on_change: list[Callable[[int | None, bool], None]]
    """Called with (node_epoch, serving) when either changes."""
    on_accepted: list[Callable[[bytes], None]]
    """Called with the current start id of an answered registration: the store may forget earlier ones."""
    store_state: Callable[[], "common_pb2.StoreState.ValueType"]
    """Returns the store's state for heartbeats; see `tell`."""
    on_cluster_time: list[Callable[[int, int, bool], None]]
    """Called with (median of the nodes' wall clocks, monotonic ms of that moment, whether no majority is near it)."""

    def __init__(
        self,
        registration: RegistrationSource,
        controller: ControllerLink,
        view: View,
        limits: Limits,
        clock: Callable[[], int] = monotonic_ms,
    ) -> None:
        self.on_change = []
        self.on_accepted = []
        self.on_cluster_time = []
        self._registration = registration
        own = registration()
        self._node_id, self._has_kafka = own.node_id, own.HasField("kafka_address")
        self._controller = controller
        self._view = view
        self._limits = limits
        self._clock = clock
        self.wall_clock = wall_ms
        self.store_state = lambda: common_pb2.STORE_STATE_UNSPECIFIED
        self._core = SessionCore(limits.session_timeout_ms, limits.heartbeat_interval_ms)
        self._announced: tuple[int | None, bool] = (None, False)
        self._told = ""
        self._changed = asyncio.Event()
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._unsubscribe: Callable[[], None] = lambda: None

    @property
    def node_epoch(self) -> int | None:
        """From the last answered registration."""
        return self._core.node_epoch

    @property
    def serving(self) -> bool:
        """Whether this node may lead, follow and answer now."""
        return self._core.is_serving(self._clock())

    @property
    def trouble(self) -> str:
        """Why this node does not serve, or nothing if that is as it should be."""
        return self._core.trouble(self._clock())

    async def start(self) -> None:
        """Begin to register."""
        self._unsubscribe = self._view.subscribe(self._on_view)
        self._on_view(self._view.image, self._view.image)
        self._spawn(self._run())

    def tell(self) -> None:
        """Something that heartbeats report has changed: send one now."""
        self._core.hurry(self._clock())
        self._changed.set()

    def register_again(self) -> None:
        """Get a new node_epoch. The node does not serve until it has it. No effect while it stops."""
        self._core.correct(self._clock())
        self.tell()
        self._announce()

    async def stop(self) -> None:
        """Stop without telling the controller, which will notice by itself."""
        self._unsubscribe()
        self._core.leave()
        tasks = list(self._tasks)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._announce()

    async def drain(self, timeout_s: float) -> bool:
        """Move this node's leaderships away. Return False if some are left after the timeout or cannot move."""
        self._core.drain(self._clock())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._core.leaderships != 0:
                    self._core.hurry(self._clock())
                    self._changed.set()
                    await asyncio.sleep(self._limits.heartbeat_interval_ms / 4000)
        return self._core.leaderships == 0

    async def leave(self, timeout_s: float) -> None:
        """Tell the controller to fence this node now. If that fails, the controller notices by itself."""
        node_epoch = self._core.node_epoch
        self._core.leave()
        self._changed.set()
        self._announce()
        if node_epoch is None:
            return
        try:
            await self._controller.leave(self._node_id, node_epoch, timeout_s)
        except PenstockError as error:
            _log.info("telling the controller that this node stops failed: %s", error)

    # ---- inside

    async def _run(self) -> None:
        while True:
            now_ms = self._clock()
            self._changed.clear()
            for output in self._core.tick(now_ms):
                self._spawn(self._perform(output))
            self._announce()
            wake_ms = self._core.next_wake_ms(now_ms)
            pause_s = None if wake_ms is None else max(0, wake_ms - now_ms) / 1000
            await occasion(self._changed, pause_s)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    async def _perform(self, output: Output) -> None:
        try:
            if isinstance(output, SendRegister):
                await self._register(output.previous_node_epoch)
            elif isinstance(output, SendHeartbeat):
                await self._heartbeat(output)
        except PenstockError as error:
            self._core.on_failure(self._clock(), refused=self._is_refusal(error))
        except Exception:  # noqa: BLE001  the session must continue
            _log.exception("a request to the controller failed unexpectedly; trying again")
            self._core.on_failure(self._clock())
        self._changed.set()

    def _is_refusal(self, error: PenstockError) -> bool:
        """Return whether the controller refused the request. Each new reason is logged once."""
        refused = error.reason not in _NOT_HEARD
        if refused and str(error) != self._told:
            _log.error("the controller refuses this node: %s", error)
        self._told = str(error) if refused else self._told
        return refused

    async def _register(self, previous_node_epoch: int) -> None:
        registration = self._registration()
        request = controller.RegisterRequest(registration=registration, previous_node_epoch=previous_node_epoch)
        response = await self._controller.register(request, self._limits.session_timeout_ms / 1000)
        if response.HasField("present_node_epoch"):
            self._core.on_overtaken(response.present_node_epoch, self._clock())
            return
        places = "" if response.kept_places else " as a new store, without in-sync replicas"
        _log.info("registered with node_epoch %d%s", response.node_epoch, places)
        for output in self._core.on_registered(response.node_epoch, self._clock()):
            if isinstance(output, Accepted):
                self._call(self.on_accepted, registration.start_ids[-1])

    async def _heartbeat(self, output: SendHeartbeat) -> None:
        request = controller.HeartbeatRequest(
            node_id=self._node_id,
            node_epoch=output.node_epoch,
            draining=output.draining,
            store_state=self.store_state(),
            wall_time_ms=self.wall_clock(),
        )
        sent_ms = self._clock()
        response = await self._controller.heartbeat(request, self._core.heartbeat_timeout_ms / 1000)
        if response.wall_time_ms:
            at_ms = (sent_ms + self._clock()) // 2
            self._call(self.on_cluster_time, response.wall_time_ms, at_ms, response.clocks_disagree)
        known = response.status == controller.HEARTBEAT_STATUS_OK
        if not known:
            _log.warning("the controller no longer knows this node's registration: registering again")
        self._core.on_heartbeat(self._clock(), response.leaderships, known=known)

    def _on_view(self, _: MetadataImage, image: MetadataImage) -> None:
        node = image.nodes.get(self._node_id)
        self._core.on_view(None if node is None else InView(node.node_epoch, node.fenced), self._clock())
        if node is not None and node.kafka_address is None and image.feature_level >= KAFKA_LEVEL and self._has_kafka:
            self._core.correct(self._clock())  # the cluster did not keep the address when the node registered
        self._changed.set()
        self._announce()

    def _announce(self) -> None:
        present = (self.node_epoch, self.serving)
        if present != self._announced:
            self._announced = present
            self._call(self.on_change, *present)

    def _call(self, callbacks: list[Callable[..., None]], *arguments: object) -> None:
        for callback in list(callbacks):
            try:
                callback(*arguments)
            except Exception:  # noqa: BLE001  a failing callback must not end the session
                _log.exception("a callback of the session failed")
