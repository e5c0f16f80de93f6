"""A random schedule of a group that assigns the work itself: the real core, and processes as Kafka's clients are.

Processes start, are killed and start again, some of them as static members, now and then before the former one has
ended. Connections get stuck: what was sent by them arrives late, after the process has asked again by a new one. The
coordinator changes while it stores. Invariants:

    O1  a partition has one owner; a process gives up what it has before it joins again. A static one that was replaced
        after SILENCE_MS without a request counts as ended
    O2  what a member is told is stored
    O3  no process is told that it was replaced while no other one has started with its instance_id
    O4  when nothing happens any more, every process has a share, and every partition an owner
"""

import heapq
import random
from collections.abc import Callable

from penstock.node.coordinators.group.client_assigned.core import (
    AssignmentProtocol,
    ClassicJoinRequest,
    ClassicMemberStatus,
    ClientAssignedGroupCore,
    JoinGroupResult,
    JoinOrSyncRefusal,
    Outputs,
    SavedClassicGroup,
    SaveGroupAction,
    SyncGroupResult,
)
from tests.violation import Violation

PARTITIONS = range(4)
SESSION_MS = 10_000
REBALANCE_MS = 20_000
HEARTBEAT_MS = 1_000
PATIENCE_MS = 5_000
"""After this time without an answer, a process asks again by a new connection. For a join it waits longer."""
SILENCE_MS = 5_000
TICK_MS = 200
SLOTS = 4
BUSY_MS = 60_000
"""For how long something happens."""
CALM_MS = 120_000


class World:
    """See the module. One world plays one seed."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.now = 0
        self.log: list[SavedClassicGroup] = []
        """What is stored."""
        self.core = ClientAssignedGroupCore(None, 0, 10)
        self.slots: dict[int, Process] = {}
        """The process that is to stay, of each slot."""
        self.alive: list[Process] = []
        self.owned = 0
        """How often a process got partitions."""
        self.coordinating_since_ms = 0
        self._events: list[tuple[int, int, Callable[[], None]]] = []
        self._count = 0
        self._numbers = 0
        self._stored_ms = 0.0
        self._waiting: dict[str, Callable[[object], None]] = {}

    def after(self, delay_ms: float, what: Callable[[], None]) -> None:
        """Let something happen later."""
        self._count += 1
        heapq.heappush(self._events, (self.now + int(delay_ms), self._count, what))

    def next_number(self) -> int:
        self._numbers += 1
        return self._numbers

    def run(self) -> None:
        """Play the schedule. Raises Violation."""
        for slot in range(SLOTS):
            self.after(self.rng.uniform(0, 3_000), lambda slot=slot: self._start(slot))
        self.after(TICK_MS, self._tick)
        self.after(1_000, self._disturb)
        while self.now < BUSY_MS + CALM_MS:
            self.now, _, what = heapq.heappop(self._events)
            what()
        self._check_rest()

    # ---- what happens

    def _start(self, slot: int) -> None:
        self.slots[slot] = self._new_process(f"static-{slot}" if slot % 2 else "")
        self.alive.append(self.slots[slot])

    def _new_process(self, instance_id: str) -> Process:
        return Process(self, instance_id)

    def _disturb(self) -> None:
        if self.now >= BUSY_MS:
            return
        slot = self.rng.randrange(SLOTS)
        process = self.slots.get(slot)
        kind = self.rng.random()
        if kind < 0.3 and process is not None:
            del self.slots[slot]
            process.kill()
            self.after(self.rng.uniform(10, 8_000), lambda: self._start(slot))
        elif kind < 0.4 and process is not None:  # somebody starts the next process before the former one has ended
            self.after(self.rng.uniform(0, 15_000), process.kill)
            self._start(slot)
        elif kind < 0.7 and process is not None:
            process.stuck_until = self.now + self.rng.uniform(PATIENCE_MS, 2 * PATIENCE_MS)
        elif kind < 0.9:
            self._change_coordinator()
        self.after(self.rng.uniform(200, 8_000), self._disturb)

    def _change_coordinator(self) -> None:
        """Another node takes over with what is stored. Everybody who waits gets an error."""
        waiting, self._waiting = self._waiting, {}
        for answer in waiting.values():
            answer(None)
        self.core = ClientAssignedGroupCore(self.log[-1] if self.log else None, self.now, 10)
        self.coordinating_since_ms = self.now

    def _tick(self) -> None:
        self.perform(self.core, self.core.tick(self.now))
        self.after(TICK_MS, self._tick)

    # ---- the coordinator's shell

    def ask(self, member_id: str, act: Callable[[], Outputs], answer: Callable[[object], None]) -> None:
        """Handle a join or a sync, whose answer may come later."""
        former = self._waiting.pop(member_id, None)
        if former is not None:
            former(JoinOrSyncRefusal(member_id, ClassicMemberStatus.REBALANCING))
        self._waiting[member_id] = answer
        self.perform(self.core, act())
        self.end_silent_predecessors()

    def perform(self, core: ClientAssignedGroupCore, outputs: Outputs) -> None:
        if core is not self.core:
            return
        for output in outputs:
            if isinstance(output, SaveGroupAction):
                self._stored_ms = max(self._stored_ms, self.now + self.rng.uniform(1, 400))  # a log keeps the order
                self.after(self._stored_ms - self.now, lambda group=output.group: self._store(core, group))
            elif (answer := self._waiting.pop(output.member_id, None)) is not None:
                if isinstance(output, SyncGroupResult):
                    self._check_stored(output)
                answer(output)

    def _store(self, core: ClientAssignedGroupCore, group: SavedClassicGroup) -> None:
        """A write of a former coordinator fails, and now and then another one."""
        if core is not self.core:
            return
        stored = self.rng.random() > 0.05
        if stored:
            self.log.append(group)
        self.perform(core, core.on_saved(group, self.now, stored=stored))

    # ---- invariants

    def _check_stored(self, told: SyncGroupResult) -> None:
        stored = {member.member_id: member.assignment for member in self.log[-1].members} if self.log else {}
        if stored.get(told.member_id) != told.assignment:
            raise Violation(f"O2: {told.member_id} was told {told.assignment!r}, and {stored} is stored")

    def take(self, process: Process, partitions: frozenset[int]) -> None:
        """A process begins to read partitions."""
        self.owned += bool(partitions)
        for other in self.alive:
            if other is not process and other.owns & partitions:
                raise Violation(f"O1: {process.member_id} and {other.member_id} have {other.owns & partitions}")
        process.owns = partitions

    def end_silent_predecessors(self) -> None:
        for process in self.alive:
            is_silent = self.now >= max(process.heard_ms, self.coordinating_since_ms) + SILENCE_MS
            if is_silent and self.core.is_replaced(process.member_id, process.instance_id):
                process.owns = frozenset()

    def _check_rest(self) -> None:
        shares = {process.member_id: sorted(process.owns) for process in self.slots.values()}
        if sorted(one for share in shares.values() for one in share) != list(PARTITIONS) or not all(shares.values()):
            raise Violation(f"O4: {shares}, {self.core.phase}")


class Process:
    """A program with Kafka's client and an assignor of its own."""

    def __init__(self, world: World, instance_id: str) -> None:
        self.world = world
        self.instance_id = instance_id
        self.member_id = ""
        self.owns: frozenset[int] = frozenset()
        self.stuck_until = 0.0
        """What it sends by its present connection arrives only then."""
        self.heard_ms = world.now
        """When the coordinator has last answered it."""
        self._generation = -1
        self._connection = world.next_number()
        self._is_alive = True
        self._asked = 0
        """Number of the latest request: answers to others do not count."""
        self._join()

    def kill(self) -> None:
        """The process ends, and its connection with it."""
        if self._is_alive:
            self._is_alive, self.owns = False, frozenset()
            self.world.alive.remove(self)
            self._close()

    def _close(self) -> None:
        connection, world = self._connection, self.world
        world.after(
            max(self.stuck_until - world.now, world.rng.uniform(0, 500)), lambda: world.core.on_close(connection)
        )

    def _then(self, delay_ms: float, what: Callable[[], None]) -> None:
        """Do something later, unless the process has ended or asked for something else by then."""
        asked = self._asked
        self.world.after(delay_ms, lambda: what() if self._is_alive and asked == self._asked else None)

    def _send(self, patience_ms: float, handle: Callable[[], None], again: Callable[[], None]) -> None:
        """Let the coordinator handle a request. Without an answer in time, go on by another connection."""
        world = self.world
        world.after(max(self.stuck_until - world.now, world.rng.uniform(1, 50)), handle)

        def give_up() -> None:
            self._close()
            self._connection, self.stuck_until = world.next_number(), 0.0
            again()

        self._then(patience_ms, give_up)

    def _answer(self, take: Callable[[object], None]) -> Callable[[object], None]:
        """Return what passes on the answer to the next request."""
        self._asked += 1
        asked = self._asked

        def answer(output: object) -> None:
            if asked == self._asked:
                self.heard_ms = self.world.now
                self._then(self.world.rng.uniform(1, 50), lambda: take(output))

        return answer

    # ---- requests

    def _join(self) -> None:
        """Give up everything, and join."""
        self.owns = frozenset()
        member_id = self.member_id or f"m{self.world.next_number()}"
        if not self.instance_id:  # it is told its id before it joins; a static member, when it has joined
            self.member_id = member_id
        request = ClassicJoinRequest(
            member_id, self.instance_id, "app", "host", SESSION_MS, REBALANCE_MS, "connect",
            (AssignmentProtocol("own", b""),),
            bool(self.member_id), self._connection, can_skip_assignment=bool(self._connection % 2),
        )  # fmt: skip
        self._ask(member_id, lambda core: core.on_join(request, self.world.now), self._joined)

    def _ask(
        self, member_id: str, act: Callable[[ClientAssignedGroupCore], Outputs], take: Callable[[object], None]
    ) -> None:
        world, connection, answer = self.world, self._connection, self._answer(take)

        def handle() -> None:
            core = world.core
            if not core.is_late(member_id, connection):
                core.on_connection(member_id, connection)
                world.ask(member_id, lambda: act(core), answer)

        self._send(REBALANCE_MS + PATIENCE_MS, handle, self._join)

    def _joined(self, output: object) -> None:
        if not isinstance(output, JoinGroupResult):
            self._failed(output)
            return
        self.member_id = member_id = output.member_id
        self._generation = generation = output.generation
        shares: dict[str, bytes] = {}
        if output.leader == member_id:
            members = [member.member_id for member in output.members]
            shares = {one: bytes(PARTITIONS[index :: len(members)]) for index, one in enumerate(members)}
        self._ask(member_id, lambda core: core.on_sync(member_id, generation, shares, self.world.now), self._synced)

    def _synced(self, output: object) -> None:
        if isinstance(output, SyncGroupResult):
            self.world.take(self, frozenset(output.assignment))
            self._beat()
        else:
            self._failed(output)

    def _beat(self) -> None:
        world, member_id, generation, connection = self.world, self.member_id, self._generation, self._connection
        answer = self._answer(self._heard)

        def handle() -> None:
            world.core.on_connection(member_id, connection)
            is_replaced = world.core.is_replaced(member_id, self.instance_id)
            verdict = (
                ClassicMemberStatus.FENCED if is_replaced else world.core.on_heartbeat(member_id, generation, world.now)
            )
            answer(JoinOrSyncRefusal(member_id, verdict))

        self._send(PATIENCE_MS, handle, self._beat)

    def _heard(self, output: object) -> None:
        if isinstance(output, JoinOrSyncRefusal) and output.verdict is ClassicMemberStatus.OK:
            self._then(HEARTBEAT_MS, self._beat)
        else:
            self._failed(output)

    def _failed(self, output: object) -> None:
        """Join again, as a new member if this one is not known."""
        verdict = output.verdict if isinstance(output, JoinOrSyncRefusal) else None
        if verdict is ClassicMemberStatus.FENCED and self not in self.world.slots.values():
            self.kill()
            return
        if verdict is ClassicMemberStatus.FENCED:
            raise Violation(f"O3: {self.member_id} ({self.instance_id}) was told that it was replaced")
        if verdict is ClassicMemberStatus.UNKNOWN:
            self.member_id = ""
        self.owns = frozenset()
        self._then(100, self._join)
