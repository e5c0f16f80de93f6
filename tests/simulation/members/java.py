"""Kafka's own consumer, by the rules of kafka-clients 4.1.

`group.protocol=consumer`: AbstractMembershipManager and ConsumerHeartbeatRequestManager. The classic protocol:
AbstractCoordinator and ConsumerCoordinator.
"""

import asyncio
from enum import Enum, auto
from typing import NamedTuple

from penstock.node.kafka.errors import ErrorCode
from tests.simulation.members.nodes import DisconnectedError
from tests.simulation.members.process import BACKOFF_S, HEARTBEAT_S, MAX_POLL_S, NOTHING, RETRIABLE, Process, synced

REQUEST_TIMEOUT_S = 30.0


class State(Enum):
    """Java's MemberState."""

    UNSUBSCRIBED = auto()
    JOINING = auto()
    STABLE = auto()
    RECONCILING = auto()
    ACKNOWLEDGING = auto()
    PREPARE_LEAVING = auto()
    FENCED = auto()
    STALE = auto()


OUTSIDE = frozenset({State.UNSUBSCRIBED, State.FENCED, State.STALE})


class Assignment(NamedTuple):
    """Partitions, and how many different assignments came before."""

    number: int = -1
    partitions: frozenset = NOTHING


class JavaConsumer(Process):
    """`group.protocol=consumer`.

    - It names the assignment that it finished last: once, and again after every error or lost connection.
    - It works on one assignment at a time, and then on the latest. What equals the one told before is no news. What
      equals its present partitions is named without a callback. Topics that it does not know yet are left for later.
    - It keeps its member id for life. At `max.poll.interval.ms` it leaves before its program knows.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.member_id = self.new_member_id()
        self._state = State.JOINING
        self._epoch = 0
        self._current = self._target = Assignment()
        self._sent = {}
        self._joins = 0
        self._due = self._interval_s = 0.0
        self._commits_itself = self.rng.random() < 0.5
        """With `enable.auto.commit` a reconciliation begins only in a poll."""

    async def run(self):
        self.spawn(self._reconcile_all())
        while True:
            await self.find_coordinator()
            if self._state in OUTSIDE:
                await self.wait()
            elif self._state in {State.JOINING, State.ACKNOWLEDGING} or self.now >= self._due:
                await self._heartbeat()
            else:
                await self.wait(self._due)

    def _enter(self, state):
        self._state = state
        self.wake()

    def _request(self, epoch):
        fields = {"timeout": True, "topics": self.topics, "owned": self._current}
        new = {name for name, value in fields.items() if self._state is State.JOINING or self._sent.get(name) != value}
        self._sent = fields
        request = self.consumer_heartbeat(
            epoch,
            owned=self._current.partitions if "owned" in new else None,
            topics=self.topics if "topics" in new else None,
            is_full="timeout" in new,
        )
        return request._replace(instance_id=self.settings.instance_id)

    async def _heartbeat(self):
        request, self._due = self._request(self._epoch), self.now + self._interval_s
        if self._state is State.ACKNOWLEDGING:
            self._enter(State.STABLE if self._current == self._target else State.RECONCILING)
        try:
            response = await self.ask(request, REQUEST_TIMEOUT_S)
        except DisconnectedError:
            response = None
        if response is not None and not response.error_code:
            self._take(response)
            return
        self._sent, self._due = {}, self.now
        if response is not None and response.error_code in {ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH}:
            self._on_fenced(response.error_code)
        elif response is not None and response.error_code not in RETRIABLE:
            self.fail(response.error_code)
        await asyncio.sleep(BACKOFF_S)

    def _take(self, response):
        if response.heartbeat_interval_ms / 1000 != self._interval_s:
            self._interval_s = response.heartbeat_interval_ms / 1000
            self._due = self.now + self._interval_s
        if self._state in OUTSIDE:
            return
        self._epoch, told = response.member_epoch, self.told(response)
        if told is None or self._state is State.PREPARE_LEAVING:
            return
        if self._target.number < 0 or told != self._target.partitions:
            self._target = Assignment(self._target.number + 1, told)
        if self._target != self._current:
            self._enter(State.RECONCILING)
        elif self._state in {State.RECONCILING, State.JOINING}:
            self._enter(State.STABLE)

    async def _reconcile_all(self):
        while True:
            if self._state is not State.RECONCILING or self._target == self._current:
                await self.wait()
                continue
            if self._resolved_target() == self._current:
                await asyncio.sleep(BACKOFF_S)  # for the metadata
                continue
            if self._commits_itself and not self._is_present(self._resolved_target()):
                await self.program.poll()
            if self._state is State.RECONCILING:
                await self._reconcile(self._resolved_target(), self._joins)

    def _resolved_target(self):
        return Assignment(self._target.number, self.resolved(self._target.partitions))

    def _is_present(self, target):
        return self._current.number >= 0 and target.partitions == self._current.partitions

    async def _reconcile(self, target, joins):
        def goes_on():
            return self._state is State.RECONCILING and self._joins == joins

        if not self._is_present(target):
            if revoked := self.program.reads - target.partitions:
                await self.program.revoke(revoked)
            if goes_on():
                await self.program.assign(target.partitions)
        if goes_on():
            self._current = target
            self._enter(State.ACKNOWLEDGING)

    def _on_fenced(self, code):
        if self._state in OUTSIDE or self._state is State.PREPARE_LEAVING:
            return
        if self._epoch > 0:
            self.note_removal(code)
        self._epoch = 0
        self._enter(State.FENCED)
        self.spawn(self._lose_and_join(State.FENCED))

    async def _lose_and_join(self, state):
        await self.program.revoke()
        if self._state is state:
            self._join()

    def _join(self):
        self._epoch, self._joins = 0, self._joins + 1
        self._current = self._target = Assignment()
        self._enter(State.JOINING)

    def _leave(self, state):
        """Return the leave, which is sent once, and only if the coordinator is known."""
        self._current = Assignment()
        self._enter(state)
        return self.try_once(self._request(self.leave_epoch), REQUEST_TIMEOUT_S)

    def on_poll_expired(self):
        if self._state not in OUTSIDE:
            self.spawn(self._leave(State.STALE))
            self.spawn(self._lose_and_join(State.STALE))

    async def subscribe(self, topics):
        self.topics = topics
        if self._state is State.UNSUBSCRIBED:
            await self.program.poll()
            self._join()

    async def unsubscribe(self):
        is_member = self._state not in OUTSIDE
        self._enter(State.PREPARE_LEAVING if is_member else State.UNSUBSCRIBED)
        await self.program.revoke()
        self.topics = ()
        if is_member:
            await self._leave(State.UNSUBSCRIBED)


class JavaClassic(Process):
    """The classic protocol.

    - It joins and calls back inside a poll. A thread sends heartbeats, except while a JoinGroup is due or on its way.
    - A JoinGroup names its partitions with the generation of the latest answer to one, even if its SyncGroup failed.
    - When it loses its id or generation, it loses its partitions before it joins. A static member never sends
      LeaveGroup, but forgets its id.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._generation = -1
        self._state = "unjoined"
        """Then `joining`, `syncing` and `stable`."""
        self._must_join = self._must_prepare = True
        self._has_synced = False
        self._due = 0.0
        self._call = asyncio.Lock()
        """The program makes one call of the consumer at a time."""

    def forget_coordinator(self):
        super().forget_coordinator()
        self.disconnect()

    async def run(self):
        self.spawn(self._send_heartbeats())
        while True:
            if not (self._must_join and self.topics):
                await self.wait()
                continue
            await self.program.poll()
            await self.find_coordinator()
            async with self._call:
                await self._prepare()
            if self.topics and self.coordinator is not None and not self._must_prepare:
                try:
                    await self._join()
                except DisconnectedError:
                    await asyncio.sleep(BACKOFF_S)

    async def _prepare(self):
        if not self._must_prepare:
            return
        self._must_prepare = False
        if self._generation == -1 or not self.member_id or self.settings.is_eager:
            await self.program.revoke()
        elif unwanted := {one for one in self.program.reads if one[0] not in self.topics}:
            await self.program.revoke(unwanted)

    async def _join(self):
        self._state, topics = "joining", self.topics
        joined = await self.ask(self.join_group(self.program.reads, self._generation), MAX_POLL_S + 5)
        await self.program.poll()
        if self._state != "joining":
            return
        if joined.error_code == ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id, self._generation = joined.member_id, -1
        elif joined.error_code == ErrorCode.ILLEGAL_GENERATION:
            self.fail(joined.error_code)
        elif joined.error_code:
            await self._on_error(joined.error_code)
        else:
            self.member_id, self._generation, self._state = joined.member_id, joined.generation_id, "syncing"
            self._due = self.now + HEARTBEAT_S
            self.wake()
            await self.find_coordinator()
            await self._sync(topics)

    async def _sync(self, topics):
        response = await self.ask(self.sync_group(self._generation), REQUEST_TIMEOUT_S)
        if self._state != "syncing":
            return
        if response.error_code:
            await self._on_error(response.error_code)
            return
        self._state, self._must_join, self._has_synced = "stable", topics != self.topics, True
        await self.program.poll()
        async with self._call:
            if self._state == "stable":
                await self._complete(synced(response))
            self._must_prepare = True

    async def _complete(self, told):
        if any(topic not in self.topics for topic, _ in told):
            self._must_join = True
            return
        if revoked := self.program.reads - told:
            await self.program.revoke(revoked)
            self._must_join = True
        await self.program.assign(told)

    async def _on_error(self, code):
        if code in {ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION}:
            if self._has_synced:
                self.note_removal(code)
            self._reset(keeps_id=code == ErrorCode.ILLEGAL_GENERATION)
        elif code in RETRIABLE:
            await asyncio.sleep(BACKOFF_S)
        elif code != ErrorCode.REBALANCE_IN_PROGRESS:
            self.fail(code)

    def _reset(self, *, keeps_id=False):
        self._state, self._generation, self._has_synced = "unjoined", -1, False
        self.member_id = self.member_id if keeps_id else ""
        self._must_join = self._must_prepare = True
        self.wake()

    async def _send_heartbeats(self):
        while True:
            if self._state not in {"syncing", "stable"}:
                await self.wait()
            elif self.coordinator is None:
                await self.find_coordinator()
            elif self.now < self._due:
                await self.wait(self._due)
            else:
                await self._heartbeat()

    async def _heartbeat(self):
        request, self._due = self.heartbeat(self._generation), self.now + HEARTBEAT_S
        try:
            code = (await self.ask(request, REQUEST_TIMEOUT_S)).error_code
        except DisconnectedError:
            code = ErrorCode.COORDINATOR_NOT_AVAILABLE
        if code in RETRIABLE:
            self._due = self.now + BACKOFF_S
        elif code == ErrorCode.REBALANCE_IN_PROGRESS:
            self._must_join = self._must_join or self._state == "stable"
            self.wake()
        elif code and request == self.heartbeat(self._generation):
            await self._on_error(code)

    def _leave(self):
        says_so = self.member_id and self._state != "unjoined" and self.settings.instance_id is None
        leaving = self.spawn(self.try_once(self.leave_group(), REQUEST_TIMEOUT_S)) if says_so else None
        self._reset()
        return leaving

    def on_poll_expired(self):
        if self._state in {"syncing", "stable"}:
            self._leave()

    async def subscribe(self, topics):
        async with self._call:
            self._must_join = self._must_join or topics != self.topics
            self.topics = topics
            self.wake()

    async def unsubscribe(self):
        async with self._call:
            await self.program.revoke()
            self.topics = ()
            return self._leave()

    async def close(self):
        if leaving := await self.unsubscribe():
            await leaving


class StreamsMember(Process):
    """Kafka Streams, whose members assign the work themselves. It joins if it may, and leaves at once."""

    async def run(self):
        await self.find_coordinator()
        response = await self._join()
        if response.error_code == ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id = response.member_id
            response = await self._join()
        if not response.error_code:
            await asyncio.sleep(HEARTBEAT_S)
            await self.ask(self.leave_group(), REQUEST_TIMEOUT_S)

    async def _join(self):
        request = self.join_group(NOTHING, -1)
        protocols = [protocol._replace(name="stream") for protocol in request.protocols]
        return await self.ask(request._replace(protocols=protocols), MAX_POLL_S)
