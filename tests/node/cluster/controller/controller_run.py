"""Runs a controller's core in virtual time. Commands are applied at once; probes find the nodes in `refusing` dead."""

from penstock.internal.v1 import controller_pb2 as controller
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller.core import ControllerCore, ControllerTimeouts
from penstock.raft.metadata.command import encode
from tests.raft.metadata.metadata_world import CLUSTER, UUID, World

SESSION_MS, HEARTBEAT_MS, PREFERRED_MS = 1_500, 300, 10_000
TIMING = ControllerTimeouts(SESSION_MS, HEARTBEAT_MS, PREFERRED_MS)
STEP_MS = 50
WALL_MS = 1_700_000_000_000
"""The controller's wall clock at virtual time 0."""


class ControllerRun:
    """One controller term over a World. `alive` nodes send heartbeats; `refusing` nodes refuse connections."""

    def __init__(self, world: World, now_ms: int = 0) -> None:
        self.world = world
        self.now_ms = now_ms
        self.alive: set[int] = set()
        self.stores: dict[int, int] = {}
        """The store states that the nodes report in heartbeats."""
        self.refusing: set[int] = set()
        self.commands: list[pb.MetadataCommand] = []
        self.probed: list[int] = []
        self.core = ControllerCore(CLUSTER, world.image.known_uuid + UUID, TIMING, world.image, now_ms)

    def settle(self) -> list[str]:
        """Decide, apply and probe until there is nothing left to do. Return the kinds of the commands."""
        kinds: list[str] = []
        for _ in range(100):
            decision = self.core.decide(self.world.image, self.now_ms)
            for node_id in decision.probes:
                self.probed.append(node_id)
                self.core.on_probed(node_id, self.now_ms, refused=node_id in self.refusing)
            for command in decision.commands:
                self.commands.append(command)
                kinds.append(str(command.WhichOneof("kind")))
                self.world.apply(encode(command))
            if not decision.commands and not decision.probes:
                return kinds
        raise AssertionError("the controller does not come to rest")

    def run(self, duration_ms: int) -> list[str]:
        """Let time pass while the alive nodes send heartbeats. Return the kinds of the commands."""
        kinds: list[str] = []
        end_ms, asleep_until_ms, image = self.now_ms + duration_ms, 0, self.world.image
        while self.now_ms < end_ms:
            self.now_ms += STEP_MS
            if self.now_ms % HEARTBEAT_MS == 0:
                for node_id in sorted(self.alive):
                    self.heartbeat(node_id)
            is_woken = self.world.image is not image or self.core.has_store_changes(self.world.image)
            found = self.settle()
            assert not found or is_woken or self.now_ms >= asleep_until_ms, f"{found} would have come late"
            kinds += found
            asleep_until_ms, image = self.now_ms + self.core.rest_ms(self.now_ms), self.world.image
        return kinds

    def heartbeat(
        self, node_id: int, *, draining: bool = False, node_epoch: int = 0, store_state: int = 0, wall_ms: int = 0
    ) -> controller.HeartbeatResponse:
        """Send a heartbeat of the current registration, or of another node_epoch."""
        request = controller.HeartbeatRequest(
            node_id=node_id,
            node_epoch=node_epoch or self.world.image.nodes[node_id].node_epoch,
            draining=draining,
            store_state=store_state or self.stores.get(node_id, 0),
            wall_time_ms=wall_ms,
        )
        return self.core.on_heartbeat(self.world.image, request, self.now_ms)

    def fenced(self) -> set[int]:
        """Return the fenced nodes."""
        return {node_id for node_id, node in self.world.image.nodes.items() if node.fenced}
