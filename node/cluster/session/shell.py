"""Runs this node's session with the controller, like Kafka's BrokerLifecycleManager. Loop thread only.

`core` decides. This module sends its registrations and heartbeats, watches the metadata, and reports changes. A node
does not serve in a cluster below OLDEST_LEVEL: it asks the controller to raise the level, and ends if that is refused.

Rule numbers refer to docs/internals/replication-rules.md.
"""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Coroutine, Iterable
from typing import Protocol

from penstock import __version__
from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.flapping_log import FlappingLog, NodeEvent
from penstock.node.cluster.session.core import (
    BrokerLifecycleCore,
    Output,
    RegistrationAccepted,
    RegistrationInMetadata,
    SendBrokerHeartbeat,
    SendRegistration,
)
from penstock.node.network.open_listeners import open_listeners
from penstock.node.process.clock import machine_ms, monotonic_ms, wait_with_timeout
from penstock.node.settings.config import Endpoint, NodeConfig, NodeLimits
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.protocol.versions import FULL_STOP, OLDEST_VERSION, NodeVersion
from penstock.raft.metadata.command import OLDEST_LEVEL, SUPPORTED_LEVEL
from penstock.raft.metadata.image import MetadataImage, NodeInfo, NodeListener
from penstock.raft.metadata.isr import is_needed
from penstock.raft.metadata.records import listener_record
from penstock.raft.metadata.view import MetadataCache
from penstock.storage import StoreIdentity
from penstock.v1 import common_pb2
from penstock.v1 import common_pb2 as common

_log = logging.getLogger("penstock.node.cluster.session.shell")

DURABILITIES = {
    "commit": common.DURABILITY_COMMIT,
    "interval": common.DURABILITY_INTERVAL,
    "os": common.DURABILITY_OS,
}
"""v1.Durability by its name in the configuration file."""
type RegistrationSource = Callable[[], pb.Registration]
"""Returns the current registration. Its start ids (a random id for each run of the process) change over time."""
_NOT_REFUSALS = {Reason.NO_CONTROLLER, Reason.OUTCOME_UNKNOWN, Reason.OVERLOADED, Reason.INTERNAL}
"""Errors that mean that the controller could not answer. Any other means that it rejects this node."""


class RaftJournalStatus(Protocol):
    """This node's Raft journal, as a registration describes it; RaftNode implements this."""

    @property
    def journal_id(self) -> bytes:
        """A random id, drawn when the journal was formatted."""
        ...

    @property
    def may_vote(self) -> bool:
        """Whether the node is a founding voter or was admitted later."""
        ...


def registration(
    config: NodeConfig,
    identity: StoreIdentity,
    start_ids: tuple[bytes, ...],
    journal: RaftJournalStatus,
    *,
    clean: bool,
    commit: str = "",
) -> pb.Registration:
    """Return the registration of a node.

    `start_ids` has all start ids since the last answered registration, including the one of that registration; the
    current one comes last (rule 27). `clean` says that all appends were durable at the end of each of these starts
    (rule 9; always true with durability "commit").
    """
    return pb.Registration(
        node_id=config.node_id,
        cluster_id=identity.cluster_id,
        store_id=identity.store_id,
        start_ids=start_ids,
        client_address=_address(config.client_advertise),
        peer_address=_address(config.peer_advertise),
        rack=config.rack,
        machine=config.machine,
        durability=DURABILITIES[config.durability],
        version=NodeVersion(__version__, commit).registered(),
        supported_level=SUPPORTED_LEVEL,
        journal_id=journal.journal_id,
        may_vote=journal.may_vote,
        clean=clean,
        kafka_address=None if config.kafka_advertise is None else _address(config.kafka_advertise),
        open_listeners=open_listeners(config),
        listeners=[
            listener_record(NodeListener(name, one.advertise.get("client"), one.advertise.get("kafka")))
            for name, one in sorted(config.listeners.items())
        ],
    )


def _address(endpoint: Endpoint) -> pb.NodeAddress:
    return pb.NodeAddress(host=endpoint.host, port=endpoint.port)


def _lacks_settings(node: NodeInfo, own: pb.Registration) -> bool:
    stored = (node.kafka_address, node.open_listeners, node.machine, node.listeners)
    wanted = (own.HasField("kafka_address"), own.open_listeners, own.machine, own.listeners)
    return any(setting and not kept for setting, kept in zip(wanted, stored, strict=True))


def _too_old(image: MetadataImage) -> PenstockError:
    node_ids = sorted(node.node_id for node in image.nodes.values() if node.supported_level < OLDEST_LEVEL)
    text = f"nodes {node_ids} have a version before {OLDEST_VERSION}, beside which {__version__} cannot run"
    return PenstockError(Reason.UNSUPPORTED, f"{text}. Start this node with its former version again; or, {FULL_STOP}")


class LifecycleControllerClient(Protocol):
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

    async def require_level(self, feature_level: int, timeout_s: float) -> int:
        """Raise the cluster's feature level if it is lower."""
        ...


class BrokerLifecycleManager:
    """This node's session with the controller: it registers, sends heartbeats, and says whether the node may serve.

    Start it once the metadata and the peers' addresses are available. Callbacks run on the loop.
    """

    on_change: list[Callable[[int | None, bool], None]]
    """Called with (node_epoch, serving) when either changes."""
    on_accepted: list[Callable[[bytes], None]]
    """Called with the current start id of an answered registration: the store may forget earlier ones."""
    store_state: Callable[[], common_pb2.StoreState.ValueType]
    """Returns the store's state for heartbeats; see `tell`."""
    usage: Callable[[], controller.UsageReport | None]
    """Returns what a heartbeat reports of the quotas of prefixes."""
    on_id_grants: list[Callable[[Iterable[controller.TransactionalIdGrant]], None]]
    """Called with the answer to each heartbeat, before the next one is made."""
    has_reserve: Callable[[], bool]
    """Returns whether the store is full but has a reserve, likewise."""
    on_cluster_time: list[Callable[[int, int, bool, bool], None]]
    """Called with the arguments of `ClockSkewDetector.on_cluster_time`."""
    on_fatal: list[Callable[[BaseException], None]]
    """Called if this node cannot run in its cluster."""

    def __init__(
        self,
        registration: RegistrationSource,
        controller: LifecycleControllerClient,
        view: MetadataCache,
        limits: NodeLimits,
        clock: Callable[[], int] = monotonic_ms,
        *,
        store_state: Callable[[], common_pb2.StoreState.ValueType],
    ) -> None:
        self.on_change = []
        self.on_accepted = []
        self.on_cluster_time = []
        self.on_fatal = []
        self.usage = lambda: None
        self.on_id_grants = []
        self._registration = registration
        self._first_registration = registration()
        self._node_id = self._first_registration.node_id
        self._is_raising_level = False
        self._controller = controller
        self._view = view
        self._limits = limits
        self._clock = clock
        self.wall_clock = machine_ms
        self.store_state = store_state
        self.has_reserve = lambda: False
        self._core = BrokerLifecycleCore(limits.session_timeout_ms, limits.heartbeat_interval_ms)
        self._announced: tuple[int | None, bool] = (None, False)
        self._logged_refusal = ""
        self._flapping_log = FlappingLog(_log, self._node_id)
        self._has_time = False  # whether an answer has brought the cluster's time
        self._changed = asyncio.Event()
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._unsubscribe: Callable[[], None] = lambda: None

    @property
    def node_epoch(self) -> int | None:
        """The node epoch from the last answered registration."""
        return self._core.node_epoch

    @property
    def serving(self) -> bool:
        """Whether this node may lead, follow and answer now."""
        return self._core.is_serving(self._clock())

    @property
    def trouble(self) -> str:
        """Why this node does not serve. Empty if it does, or if that is expected."""
        return self._core.trouble(self._clock())

    @property
    def lag(self) -> str:
        """How this node's metadata lags behind. Empty if it does not."""
        return self._core.lag(self._clock())

    def hear_version(self, version: int) -> None:
        """Note that other nodes have applied this version of the metadata, to detect that this one lags."""
        self._core.on_version(version, self._clock())

    def set_patience(self, patience_s: float) -> None:
        """Allow changes of the metadata this much more time. See `RaftNode.patience_s`."""
        self._core.patience_ms = int(1000 * patience_s)

    async def start(self) -> None:
        """Begin to register."""
        self._unsubscribe = self._view.subscribe(self._on_view)
        self._on_view(self._view.image, self._view.image)
        self._spawn(self._run())

    def tell(self) -> None:
        """Send a heartbeat now, because something that heartbeats report has changed."""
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
        self._flapping_log.flush()
        self._announce()

    async def drain(self, timeout_s: float) -> bool:
        """Move this node's leaderships away. Return False if some are left after the timeout or cannot move."""
        self._core.drain(self._clock())
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._core.leaderships != 0:
                    self._core.hurry(self._clock())
                    self._changed.set()
                    await asyncio.sleep(self._limits.heartbeat_interval_ms / 4000)  # a quarter of the interval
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
            if self._core.is_resting(now_ms) and is_needed(self._view.image, self._node_id):
                self._core.end_rest()
            for output in self._core.tick(now_ms):
                self._spawn(self._perform(output))
            if not self._is_raising_level and self._is_level_too_low():
                self._is_raising_level = True
                self._spawn(self._raise_level())
            self._announce()
            wake_ms = self._core.next_wake_ms(now_ms)
            pause_s = None if wake_ms is None else max(0, wake_ms - now_ms) / 1000
            await wait_with_timeout(self._changed, pause_s)

    def _spawn(self, work: Coroutine[None, None, None]) -> None:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    async def _perform(self, output: Output) -> None:
        try:
            if isinstance(output, SendRegistration):
                await self._register(output.previous_node_epoch)
            elif isinstance(output, SendBrokerHeartbeat):
                await self._heartbeat(output)
        except PenstockError as error:
            self._core.on_failure(self._clock(), refused=self._is_refusal(error))
        except Exception:  # noqa: BLE001  the session must continue
            _log.exception("a request to the controller failed unexpectedly; trying again")
            self._core.on_failure(self._clock())
        self._changed.set()

    def _is_level_too_low(self) -> bool:
        """Return whether the level keeps this node from serving. Before its registration, the metadata may be old."""
        image, node_epoch = self._view.image, self._core.node_epoch
        return image.feature_level < OLDEST_LEVEL and node_epoch is not None and image.version >= node_epoch

    async def _raise_level(self) -> None:
        """Ask until the level is raised, which a controller of 0.22 does only on request from level 23 on."""
        while self._is_level_too_low():
            try:
                await self._controller.require_level(OLDEST_LEVEL, self._core.change_timeout_ms / 1000)
            except PenstockError as error:
                if error.reason is Reason.UNSUPPORTED:
                    self._call(self.on_fatal, _too_old(self._view.image))
                    return
            await asyncio.sleep(self._limits.heartbeat_interval_ms / 1000)
        self._is_raising_level = False

    def _is_refusal(self, error: PenstockError) -> bool:
        """Return whether the controller refused the request. Each new reason is logged once."""
        refused = error.reason not in _NOT_REFUSALS
        if refused and str(error) != self._logged_refusal:
            _log.error("the controller refuses this node: %s", error)
        self._logged_refusal = str(error) if refused else self._logged_refusal
        return refused

    async def _register(self, previous_node_epoch: int) -> None:
        registration = self._registration()
        request = controller.RegisterRequest(
            registration=registration, previous_node_epoch=previous_node_epoch, wall_time_ms=self.wall_clock()
        )
        sent_ms, image = self._clock(), self._view.image
        response = await self._controller.register(request, self._core.change_timeout_ms / 1000)
        if response.HasField("present_node_epoch"):
            self._core.on_overtaken(response.present_node_epoch, self._clock())
            return
        self._pass_on_time(response, sent_ms, image)  # before this node serves and sets any timestamp
        self.hear_version(response.node_epoch)  # a node epoch is the metadata version of the registration
        self._log_registration(response)
        for output in self._core.on_registered(response.node_epoch, self._clock(), clocks_pending=not self._has_time):
            if isinstance(output, RegistrationAccepted):
                self._call(self.on_accepted, registration.start_ids[-1])
        self._complete_registration()

    def _log_registration(self, response: controller.RegisterResponse) -> None:
        self._flapping_log.note(NodeEvent.FAILED)  # the former registration has ended, if there was one
        self._flapping_log.note(NodeEvent.RETURNED)
        if response.kept_places:
            self._flapping_log.write(logging.INFO, f"registered with node_epoch {response.node_epoch}")
        else:
            _log.info("registered with node_epoch %d as a new store, without in-sync replicas", response.node_epoch)

    async def _heartbeat(self, output: SendBrokerHeartbeat) -> None:
        request = controller.HeartbeatRequest(
            node_id=self._node_id,
            node_epoch=output.node_epoch,
            draining=output.draining,
            store_state=self.store_state(),
            has_reserve=self.has_reserve(),
            wall_time_ms=self.wall_clock(),
            usage=self.usage(),
        )
        sent_ms, image = self._clock(), self._view.image
        response = await self._controller.heartbeat(request, self._core.heartbeat_timeout_ms / 1000)
        self._pass_on_time(response, sent_ms, image)
        self.hear_version(response.metadata_version)
        self._call(self.on_id_grants, response.id_grants)
        known = response.status == controller.HEARTBEAT_STATUS_OK
        if not known:
            text = "the controller no longer knows this node's registration: registering again"
            self._flapping_log.write(logging.WARNING, text)
        self._core.on_heartbeat(self._clock(), response.leaderships, known=known)

    def _pass_on_time(
        self, response: controller.RegisterResponse | controller.HeartbeatResponse, sent_ms: int, image: MetadataImage
    ) -> None:
        """Pass on the cluster's time from a response to the `on_cluster_time` callbacks.

        `wall_time_ms` is the median of the nodes' clocks, or 0 if too few are known. If the clocks disagree or are too
        few, `median_high_ms`, the later of the middle ones, is used: a timestamp that is too old could lose records.
        `image` is from before the request, so the controller knew all its nodes when it answered.
        """
        now_ms = self._clock()
        at_ms = (sent_ms + now_ms) // 2
        is_agreed = bool(response.wall_time_ms) and not response.clocks_disagree
        cluster_ms = response.wall_time_ms if is_agreed else response.median_high_ms
        is_final = bool(cluster_ms and response.wall_time_ms)
        cluster_ms = cluster_ms or response.wall_time_ms
        # A time from only a few clocks is used until the cluster's time is known: it is better than our clock alone.
        if cluster_ms and (response.wall_time_ms or not self._has_time):
            # The two flags say that the nodes' clocks do not agree, and that this is the only node.
            self._call(self.on_cluster_time, cluster_ms, at_ms, not is_agreed, len(image.nodes) < 2)
        if is_final:
            self._has_time = True
            self._core.on_time()

    def _on_view(self, _: MetadataImage, image: MetadataImage) -> None:
        node = image.nodes.get(self._node_id)
        self._core.on_applied(image.version)
        if node is None or image.feature_level < OLDEST_LEVEL:
            self._core.on_view(None, self._clock())
        else:
            self._core.on_view(RegistrationInMetadata(node.node_epoch, node.fenced), self._clock())
            self._complete_registration()
        self._changed.set()
        self._announce()

    def _complete_registration(self) -> None:
        """Register again if the cluster dropped settings, because it was below OLDEST_LEVEL at the registration."""
        node = self._view.image.nodes.get(self._node_id)
        if node is not None and _lacks_settings(node, self._first_registration):
            self._core.correct(self._clock())

    def _announce(self) -> None:
        state = (self.node_epoch, self.serving)
        if state != self._announced:
            self._announced = state
            self._call(self.on_change, *state)

    def _call(self, callbacks: list[Callable[..., None]], *arguments: object) -> None:
        for callback in list(callbacks):
            try:
                callback(*arguments)
            except Exception:  # noqa: BLE001  a failing callback must not end the session
                _log.exception("a callback of the session failed")
