"""A group of Kafka's consumers that come and go, in virtual time, and what must hold for it.

A member is healthy unless it was kept from its coordinator for most of a session, has not polled in time, or was
removed by an operator. One more case is excused, which docs/kafka.md names: a stuck leave of KIP-848 is the first that
a coordinator hears from its member.

    two owners              no two healthy members have the same partition
    healthy member removed  no healthy member hears that it is no member
    both kinds              the group never has consumers and a member that assigns the work itself
    fatal error             no library gives up
    unread                  in a calm, every partition gets its reader and every member its share within `bound_s`

Nothing happens during a calm, since the next event often sets free what is stuck. The bound is counted from its
beginning, or from the end of the session of a member that went without a word.
"""

import asyncio
import random
from collections import Counter
from dataclasses import dataclass, field

from tests.node.coordinators.group.membership.metadata import GROUP, grow
from tests.simulation.kernel.scheduler import Scheduler
from tests.simulation.members.franz_go import FranzGoClassic, FranzGoConsumer
from tests.simulation.members.java import JavaClassic, JavaConsumer, StreamsMember
from tests.simulation.members.kafka_python import KafkaPython
from tests.simulation.members.librdkafka import LibrdkafkaClassic, LibrdkafkaConsumer
from tests.simulation.members.nodes import LATENCY_S, Cluster, Socket
from tests.simulation.members.plan import PLACES
from tests.simulation.members.process import BACKOFF_S, HEARTBEAT_S, MAX_POLL_S, SESSION_S, Fault, Process, Settings
from tests.violation import Violation

CONSUMERS = (JavaConsumer, LibrdkafkaConsumer, FranzGoConsumer)
CLASSICS = (JavaClassic, LibrdkafkaClassic, FranzGoClassic)
MIXTURES = (*((one,) for one in CONSUMERS + CLASSICS), CONSUMERS, CONSUMERS, CLASSICS, *[CONSUMERS + CLASSICS] * 2)
SUBSCRIPTIONS = (("t",), ("t", "u"), ("u",))
MAX_PARTITIONS = 7
STEPS = 3
"""Of a handover: the owner finishes what it is doing, the owner gives up, the next one takes."""
SLACK_S = 5.0
"""For JoinGroup to wait for other members, and for the controller."""
GRACE_S = 4.0
"""A new coordinator adds 3 s to all sessions, and the removal takes a moment."""
HEALTHY_OUTAGE_S = 31.0
"""With the time since its last heartbeat, and a few callbacks in which it sends none, this is less than a session."""
LOOK_S = 1.0
CUE_S = 12.0
"""How long an event waits for its cue."""


@dataclass
class Place:
    """A program, which is started again and again."""

    name: str
    library: type[Process]
    settings: Settings
    topics: tuple[str, ...]
    process: Process | None = None
    is_ending: bool = False
    starts: int = 0
    calls: list = field(default_factory=list)
    """What the program has yet to do with its consumer, in turn."""


class World:
    """See the module."""

    def __init__(self, seed, *, record=False):
        self.scheduler = Scheduler(seed, record=record)
        rng = self.scheduler.rng("world")
        self.facts = Counter()
        self.stuck = []
        """Connections with requests that may still arrive."""
        self._callback_s, self._work_s = rng.choice((0.05, 0.5, 2.0, 4.0, 4.0, 5.5, 7.0)), rng.choice((0.05, 0.05, 1.0))
        self._controller_s = rng.choice((0.02, 0.02, 0.4))
        libraries, static, varied = rng.choice(MIXTURES), rng.choice((0, 0, 0.5, 1)), rng.random() < 0.3
        self.places = []
        for name in "abcdefgh"[:PLACES]:
            instance_id = f"instance-{name}" if rng.random() < static else None
            settings = Settings(instance_id, rng.random() < 0.4, self._callback_s, self._work_s)
            topics = rng.choice(SUBSCRIPTIONS) if varied else SUBSCRIPTIONS[0]
            library = rng.choice(libraries)
            if library is JavaClassic and not settings.is_eager and self.scheduler.rng(f"{name} ported").random() < 0.4:
                library = KafkaPython
            self.places.append(Place(name, library, settings, topics))
            self.scheduler.trace(name, self.places[-1].library.__name__, *vars(settings).values())
        self.cluster = Cluster(self.scheduler, self._controller_s)
        self._troubled_until = 0.0
        self._cue = ""
        self._cued = None
        """The process that gave the latest cue, or else a new one. Faults prefer it."""

    @property
    def processes(self):
        return [place.process for place in self.places if place.process is not None]

    @property
    def bound_s(self):
        """Each step takes a heartbeat to hear of it, and a callback that revokes and one that assigns."""
        return STEPS * (HEARTBEAT_S + 2 * (self._callback_s + self._work_s)) + SLACK_S

    def play(self, plan):
        for action in plan:
            if action.cue:
                self._cue = action.cue
                self.scheduler.run_until(self.scheduler.now + CUE_S, lambda: not self._cue)
                self._cue = ""
            self._pass(action.after_s)
            self.scheduler.trace("----", action.kind)
            getattr(self, f"_{action.kind}")(random.Random(action.pick))
        if not plan or plan[-1].kind != "calm":
            self._calm(None)

    def close(self):
        for loop in (*(process.loop for process in self.processes), self.cluster.loop):
            loop.close()

    def cue(self, what, process):
        """Something begins. Return whether the next event was waiting for it."""
        if not what or what != self._cue:
            return False
        self._cue, self._cued = "", process
        return True

    def _pass(self, time_s):
        self.scheduler.run_until(self.scheduler.now + time_s)

    # ---- what users do

    def _running(self, rng, *, polling=False):
        places = [place for place in self.places if place.process is not None and not place.is_ending]
        places = [place for place in places if place.library.polls or not polling]
        return rng.choice(places) if places else None

    def _call(self, place, call):
        """Let the program make a call when its former ones have returned."""
        place.calls.append(call)
        if len(place.calls) == 1:
            place.process.spawn(self._make_calls(place.process, place.calls))

    async def _make_calls(self, process, calls):
        while calls:
            await calls[0](process)
            del calls[0]

    def _begin(self, place):
        place.starts += 1
        place.is_ending = False
        place.process = place.library(self, f"{place.name}{place.starts}", place.settings, place.topics)
        place.process.trace("starts")
        place.process.spawn(place.process.run())
        self.facts[place.library.__name__] += 1

    def end(self, process, *, restart_s=None, is_silent=False):
        """End a process, and start its program again after `restart_s`."""
        for place in self.places:
            if place.process is process:
                process.trace("ends")
                process.end(is_silent=is_silent)
                place.process, place.calls, place.is_ending = None, [], restart_s is not None
                if restart_s is not None:
                    self._trouble(restart_s)
                    self.scheduler.after(restart_s, self._begin, place)

    def _start(self, rng):
        if places := [place for place in self.places if place.process is None and not place.is_ending]:
            place = rng.choice(places)
            self._begin(place)
            self._cued = self._cued if self._cued in self.processes else place.process

    def _close(self, rng, restart_s=None):
        async def close(process):
            process.trace("closes")
            await process.close()
            self.scheduler.after(0.0, lambda: self.end(process, restart_s=restart_s))
            await asyncio.Event().wait()

        if place := self._running(rng):
            place.is_ending = True
            self._call(place, close)

    def _restart(self, rng):
        self._close(rng, rng.choice((0.05, 0.5, 3.0)) * rng.random())

    def _bounce(self, rng):
        """One member goes, and another comes a moment later."""
        self._close(rng)
        self._pass(rng.random() * (HEARTBEAT_S + self._callback_s))
        self._start(rng)

    def _resubscribe(self, rng):
        async def again(process):
            process.trace("unsubscribes")
            await process.unsubscribe()
            await asyncio.sleep(pause_s)
            await process.subscribe(place.topics)

        pause_s = rng.choice((0.0, 0.5, 3.0)) * rng.random()
        if place := self._running(rng, polling=True):
            self._call(place, again)

    def _subscribe(self, rng):
        if place := self._running(rng):
            topics = place.topics = rng.choice(SUBSCRIPTIONS)
            place.process.trace("subscribes", topics)
            self._call(place, lambda process: process.subscribe(topics))

    def _grow(self, rng):
        count = len(self.cluster.metadata.topic("t").partitions)
        if count < MAX_PARTITIONS:
            self.cluster.change(lambda: grow(self.cluster.metadata, "t", count + 1))

    # ---- faults

    def _trouble(self, time_s):
        self._troubled_until = max(self._troubled_until, self.scheduler.now + time_s)

    def note_outage(self, process, time_s):
        """A fault keeps a process from its coordinator for at most this time."""
        self._trouble(time_s)
        process.outage_s += time_s
        if process.outage_s + 3 * self._callback_s > HEALTHY_OUTAGE_S:
            process.is_excused = True

    def _move(self, rng, *, crash=False):
        load_s = rng.choice((0.01, 0.01, 1.0)) * rng.random()
        self.cluster.move(load_s, crash=crash)
        self._trouble(load_s + 0.01)
        self.facts["moves"] += 1
        noticed = 0.0 if crash else rng.choice((0.0, 0.7, 1.0))
        for process in self.processes:
            self.note_outage(process, load_s)
            if rng.random() < noticed:
                self.scheduler.after(load_s, self._notice_move, process)

    def _notice_move(self, process):
        if process.coordinator not in {None, self.cluster.leader} and not process.loop.is_closed():
            process.loop.run(process.on_move_noticed)

    def _fail(self, rng):
        self._move(rng, crash=True)

    def _contend(self, rng):
        """A consumer dies while it joins an unused group, and a member that assigns the work itself asks to join."""
        if self.cluster.leader.term is None or self.stuck or any(one.process or one.is_ending for one in self.places):
            return
        self._start(rng)
        self._pass(rng.uniform(0.0, BACKOFF_S + self._controller_s))
        self.end(self.processes[0])
        self._pass(4 * LATENCY_S)
        rival = StreamsMember(self, "streams", Settings(None, True, 0.0, 0.0), ())  # noqa: FBT003  it has no callbacks
        visit, client_assigned = rival.spawn(rival.run()), self.cluster.leader.term.client_assigned
        while not visit.done():
            self._pass(BACKOFF_S)
            self.cluster.loop.run(client_assigned.tick, int(self.scheduler.now * 1000))
            if self.cluster.group.members and client_assigned.count(GROUP):
                raise Violation(f"both kinds: {sorted(self.cluster.group.members)} and {rival.member_id} are members")
        rival.end()

    def _crash(self, rng):
        if place := self._running(rng):
            self.end(place.process, restart_s=rng.choice((None, 0.1, 2.0)), is_silent=rng.random() < 0.3)

    def _stick(self, rng, kind="stick"):
        if process := self._victim(rng):
            process.fault = Fault(kind, rng.choice((0.01, 0.5, 5.0, 12.0)), rng.random() < 0.8)

    def _victim(self, rng):
        processes = self.processes
        if self._cued in processes and rng.random() < 0.7:
            return self._cued
        return rng.choice(processes) if processes else None

    def _reset(self, rng):
        if process := self._victim(rng):
            process.fault = Fault("mute", 0.01, is_choosy=False)
            self._pass(rng.random() * HEARTBEAT_S)

    def _mute(self, rng):
        self._stick(rng, "mute")

    def _arrive(self, rng):
        if not self.stuck:
            return
        socket = self.stuck.pop(rng.randrange(len(self.stuck)))
        leaving = {request.member_id for request in socket.stuck if getattr(request, "member_epoch", 0) < 0}
        unheard = leaving - socket.node.term.heard.keys() if socket.node.term is not None else ()
        for process in self.processes:
            process.is_excused = process.is_excused or process.member_id in unheard
        socket.release()
        self.facts["late arrivals"] += 1

    def _pause(self, rng):
        if process := self._victim(rng):
            time_s = rng.choice((1, 5, SESSION_S + 5))
            process.loop.pause(self.scheduler.now + time_s)
            process.trace("stands still for", time_s)
            self.note_outage(process, time_s)

    def _evict(self, rng):
        """An operator removes a member, with LeaveGroup."""
        process = self._victim(rng)
        if process is not None and process.member_id:
            process.is_excused = True
            socket = self.cluster.loop.run(Socket, self.cluster, self.cluster.leader, "operator")
            answer = self.cluster.loop.run(socket.send, process.leave_group())
            answer.add_done_callback(lambda _: socket.close())
            self._trouble(1.0)

    def _stall(self, rng):
        async def stall(process):
            process.is_excused = True
            await process.program.stall(over_s)

        over_s = rng.choice((0.1, 2.0, 10.0, SESSION_S + 5))
        if place := self._running(rng, polling=True):
            self._call(place, stall)
            self.facts["stalls"] += 1
            self._pass(MAX_POLL_S - rng.uniform(0.0, 5.0))

    def _cut(self, rng):
        if process := self._victim(rng):
            time_s = rng.choice((5, 15, *[SESSION_S + rng.randint(-2, 6)] * 2))
            process.cut_until = max(process.cut_until, self.scheduler.now + time_s)
            process.trace("is cut off for", time_s)
            self.note_outage(process, time_s)

    # ---- invariants

    def check_owners(self, process):
        """A program has got partitions."""
        self.facts["assignments"] += 1
        for other in self.processes:
            both = sorted(process.program.reads & other.program.reads)
            if both and other is not process and not (other.is_excused or process.is_excused):
                raise Violation(f"two owners: {process.name} gets {both}, which {other.name} has")

    def _calm(self, rng):
        for process in self.processes:
            process.fault = None
        self._end_troubles()
        since = began = self.scheduler.now
        rested_s = 0.0
        while rested_s <= HEARTBEAT_S:
            now, problem = self.scheduler.now, self._problem()
            if now < began + SESSION_S + GRACE_S and self._awaits_a_session():
                since = now
            if problem and now > since + self.bound_s:
                raise Violation(f"unread: after {now - began:.0f} s of calm {problem}")
            rested_s = 0.0 if problem else rested_s + LOOK_S
            self._pass(LOOK_S)
        self.facts["calms"] += 1
        self._cued = None
        for process in self.processes:
            process.is_excused, process.outage_s = False, 0.0

    def _end_troubles(self):
        deadline = self.scheduler.now + 20 * MAX_POLL_S
        while self.scheduler.now < self._troubled_until or any(place.calls for place in self.places):
            if self.scheduler.now > deadline:
                raise Violation(
                    f"unread: a call of {[place.name for place in self.places if place.calls]} never returns"
                )
            self._pass(LOOK_S)
        self.scheduler.trace("---- all is calm")

    def _problem(self):
        """Return what keeps the group from being at rest, or None."""
        image, members = self.cluster.metadata.image, self.cluster.group.members
        processes = {process.member_id: process for process in self.processes}
        wanted = {topic for process in self.processes for topic in process.topics}
        unread = {
            (name, index) for name in wanted for index in range(len(self.cluster.metadata.topic(name).partitions))
        }
        for process in self.processes:
            if process.is_excused and process.program.is_in_callback:  # a static member that has left is still listed
                return f"{process.name} may be about to lose its partitions"
            unread -= process.program.reads
        if unread:
            return f"nobody reads {sorted(unread)}"
        if len(processes) < len(self.processes) or processes.keys() != members.keys():
            return f"the members are {sorted(members)}, the processes {[one.member_id for one in self.processes]}"
        for member_id, process in processes.items():
            member = members[member_id]
            share = {(image.topics[one.topic_id].name, one.partition) for one in member.target}
            if (
                process.program.reads != share
                or member.owned.keys() != member.target
                or member.topics != process.topics
            ):
                return f"{process.name} has {sorted(process.program.reads)}, and its share is {sorted(share)}"
        return None

    def _awaits_a_session(self):
        """Return whether the group has a member that is gone, and of which its coordinator cannot know that."""
        term, present = self.cluster.leader.term, {process.member_id for process in self.processes}
        running = {process.settings.instance_id for process in self.processes}
        for member_id, member in self.cluster.group.members.items():
            if member_id in present:
                continue
            has_left = member_id in term.left
            has_hung_up = member_id in term.heard and not term.heard[member_id].is_served
            is_replaced = member.instance_id in running and (has_left or has_hung_up)
            if not (is_replaced if member.instance_id else has_left):
                return True
        return False
