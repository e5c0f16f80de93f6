"""librdkafka's consumer, and so confluent-kafka's, by the rules of rdkafka_cgrp.c in version 2.15."""

from penstock.node.kafka.errors import ErrorCode
from tests.simulation.members.nodes import DisconnectedError
from tests.simulation.members.process import (
    BACKOFF_S,
    HEARTBEAT_S,
    MAX_POLL_S,
    MOVED,
    NOTHING,
    RETRIABLE,
    SESSION_S,
    Process,
    TimedOutError,
    synced,
)

SOCKET_TIMEOUT_S = 60.0
JOIN_INTERVAL_S = 1.0


class LibrdkafkaConsumer(Process):
    """`group.protocol=consumer`.

    - An assignment that equals the one in work, or else the present one, is no news, and cancels one that waits.
    - It names an assignment when its callbacks are over, until that is answered. Only then does the next one begin.
      Topics that it does not know yet are left for a later answer.
    - It says everything again after a broken connection or NOT_COORDINATOR, but not after a timeout, which comes
      after one heartbeat interval.
    - It keeps its member id for life. At `max.poll.interval.ms` it falls silent, and leaves when its program polls.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.member_id = self.new_member_id()
        self._due = self._interval_s = 0.0
        self._callbacks = None
        """The task that runs those of `_target`."""
        self._quitting = None
        """The task that gives up all partitions before it leaves, or joins again."""
        self._must_leave = self._has_new_topics = False
        self._reset()

    def _reset(self):
        self._epoch = 0
        self._current, self._target, self._next = NOTHING, None, None
        self._is_steady = self._must_say_all = False

    def _expedite(self):
        self._due = self.now
        self.wake()

    def on_other_coordinator(self):
        self.disconnect()
        self._expedite()

    async def run(self):
        while True:
            if self.coordinator is None:
                await self.find_coordinator()
            elif not self.topics or self._quitting or self.program.is_stalled:
                await self.wait()
            elif self.now < self._due:
                await self.wait(self._due)
            else:
                await self._heartbeat()

    async def _heartbeat(self):
        acknowledges = self._target is not None and self._callbacks is None
        is_full = self._must_say_all or not self._is_steady
        topics = self.topics if is_full or (self._has_new_topics and self._callbacks is None) else None
        owned = self._target if acknowledges else self._current if is_full else None
        request = self.consumer_heartbeat(self._epoch, owned=owned, topics=topics, is_full=is_full)
        self._due = self.now + (self._interval_s or BACKOFF_S)
        timeout_s = (self._interval_s or SESSION_S) + self.rng.random()  # timeouts are looked for once a second
        try:
            response = await self.ask(request, timeout_s)
        except DisconnectedError as error:
            self._must_say_all = self._must_say_all or not isinstance(error, TimedOutError)
            return
        if response.error_code:
            self._on_error(response.error_code)
            return
        self._epoch = response.member_epoch
        if not self._must_leave:
            self._has_new_topics = self._has_new_topics and topics != self.topics
            self._take(response, is_acknowledged=acknowledges)

    def _take(self, response, *, is_acknowledged):
        self._due += response.heartbeat_interval_ms / 1000 - (self._interval_s or BACKOFF_S)
        self._interval_s, self._must_say_all = response.heartbeat_interval_ms / 1000, False
        if (told := self.told(response)) is not None:
            self._next = None if told == (self._current if self._target is None else self._target) else told
        if is_acknowledged:
            self._current, self._target = self._target, None
        if self._target is None and self._next is not None and not self._quitting:
            told = self.resolved(self._next)
            self._next = None if told == self._next else self._next
            if told != self._current and self.topics:
                self._target, self._is_steady = told, True
                self._callbacks = self.spawn(self._call_back(told))
        if self._callbacks is None and (self._target is not None or self._has_new_topics):
            self._expedite()

    async def _call_back(self, target):
        if revoked := self.program.reads - target:
            await self.program.revoke(revoked)
        await self.program.assign(target)
        self._callbacks = None
        self._expedite()

    def _on_error(self, code):
        if code in MOVED:
            self._must_say_all = True
        elif code == ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            self._due = min(self._due, self.now + BACKOFF_S)
        elif code in {ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.FENCED_MEMBER_EPOCH}:
            if self._epoch > 0 and not self._quitting:
                self.note_removal(code)
            self._quit()
        else:
            self.fail(code)

    def _quit(self):
        self._quitting = self._quitting or self.spawn(self._give_up_all())

    async def _give_up_all(self):
        if self._callbacks is not None:
            await self._callbacks
        await self.program.revoke()
        if self._must_leave:
            request = self.consumer_heartbeat(self.leave_epoch)._replace(instance_id=self.settings.instance_id)
            await self.try_once(request, (self._interval_s or SESSION_S) + self.rng.random())
        self._reset()
        self._quitting, self._must_leave = None, False
        self._due = self.now + BACKOFF_S
        self.wake()

    def on_poll_expired(self):
        if self._is_steady and self.topics:  # its timer starts with the first assignment
            self._must_leave = True
            self._quit()

    async def subscribe(self, topics):
        self.topics, self._has_new_topics = topics, True
        self._expedite()

    async def unsubscribe(self):
        self.topics = ()
        if self._epoch > 0 and not self._quitting:
            self._must_leave = True
            self._quit()
        elif not self._quitting:
            self.is_excused = True  # its join may be on its way, and it stays a member without heartbeats

    async def close(self):
        await self.unsubscribe()
        if self._quitting:
            await self._quitting


class LibrdkafkaClassic(Process):
    """The classic protocol.

    - It joins by itself, at most once a second, and sends heartbeats during callbacks. It does not act on their errors
      then, except that it forgets an unknown id.
    - A JoinGroup names its partitions with the generation in which it got them. If that is refused for its id, it asks
      again without the id and with the partitions. It loses them only on MEMBER_ID_REQUIRED, which a static member
      never gets.
    - It gives up its partitions when no heartbeat was answered for a session.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._generation = self._assigned_in = -1
        self._state = "joining"
        """Or `calling back`, or `steady`."""
        self._next = None
        """What ends the steady state: `rejoin` or `lose`."""
        self._joined_with = ()
        self._joined_at = self._answered_at = self._due = 0.0
        self._must_leave = self._is_closing = self._has_synced = False

    def on_other_coordinator(self):
        self.disconnect()

    async def run(self):
        self.spawn(self._send_heartbeats())
        while True:
            if self._must_leave:
                await self._leave()
            elif not self.topics or self.program.is_stalled:
                await self.wait()
            elif self.now < self._joined_at + JOIN_INTERVAL_S:
                await self.wait(self._joined_at + JOIN_INTERVAL_S)
            elif self.coordinator is None:
                await self.find_coordinator()
            elif (told := await self._join()) is not None:
                await self._read(told)

    async def _join(self):
        self._joined_at, self._joined_with = self.now, self.topics
        generation = -1 if self.settings.is_eager else self._assigned_in
        try:
            response = await self.ask(self.join_group(self.program.reads, generation), MAX_POLL_S + 3)
            if response.error_code:
                await self._on_refused(response, loses={ErrorCode.MEMBER_ID_REQUIRED, ErrorCode.ILLEGAL_GENERATION})
                return None
            self.member_id, self._generation = response.member_id, response.generation_id
            await self.find_coordinator()
            response = await self.ask(self.sync_group(self._generation), SESSION_S + 3)
        except DisconnectedError:
            return None
        if response.error_code:
            await self._on_refused(response, loses={ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION})
            return None
        self._assigned_in, self._answered_at, self._has_synced = self._generation, self.now, True
        return synced(response)

    async def _on_refused(self, response, loses):
        code = response.error_code
        if code == ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id, self._joined_at = response.member_id, 0.0
        else:
            self._on_error(code)
        if code in loses:
            await self._revoke(None)

    def _on_error(self, code):
        if code in {ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION}:
            if self._has_synced:
                self.note_removal(code)
            if code == ErrorCode.UNKNOWN_MEMBER_ID:
                self._forget_id()
        elif code not in RETRIABLE and code != ErrorCode.REBALANCE_IN_PROGRESS:
            self.fail(code)

    def _forget_id(self):
        self.member_id, self._has_synced = "", False

    def _enter(self, state):
        self._state = state
        self.wake()

    async def _revoke(self, partitions):
        if self.program.reads if partitions is None else partitions:
            self._enter("calling back")
            await self.program.revoke(partitions)
        self._enter("joining")

    async def _read(self, told):
        """Take an assignment, and return when it must join again."""
        self._enter("calling back")
        if revoked := self.program.reads - told:
            await self.program.revoke(revoked)
        await self.program.assign(told)
        self._next = "rejoin" if revoked else None
        self._enter("steady")
        while self._next is None and self.topics == self._joined_with and not self._must_leave:
            await self.wait(self._answered_at + SESSION_S)
            if self.now >= self._answered_at + SESSION_S:
                self._forget_id()
                self._next = "lose"
        takes_all = self._next == "lose" or self.settings.is_eager or self._must_leave
        await self._revoke(None if takes_all else {one for one in self.program.reads if one[0] not in self.topics})

    async def _leave(self):
        await self._revoke(None)
        if self.member_id and not (self._is_closing and self.settings.instance_id):
            request = self.leave_group()
            self._forget_id()
            await self.try_once(request, 5.0)
        self._must_leave = False
        self.wake()

    async def _send_heartbeats(self):
        while True:
            if self._state == "joining" or not self.topics or self.program.is_stalled:
                await self.wait()
            elif self.coordinator is None:
                await self.find_coordinator()
            elif self.now < self._due:
                await self.wait(self._due)
            else:
                await self._heartbeat()

    async def _heartbeat(self):
        self._due = self.now + HEARTBEAT_S
        try:
            code = (await self.ask(self.heartbeat(self._generation), SESSION_S)).error_code
        except DisconnectedError:
            return
        if code in {ErrorCode.NONE, ErrorCode.REBALANCE_IN_PROGRESS}:
            self._answered_at = self.now
        if code and self._state != "joining":
            self._on_error(code)
            if self._state == "steady" and code not in RETRIABLE:
                self._next = self._next or ("rejoin" if code == ErrorCode.REBALANCE_IN_PROGRESS else "lose")
                self.wake()

    def on_poll_expired(self):
        if self.member_id and self.settings.instance_id is None:
            self.spawn(self.try_once(self.leave_group(), 5.0))
        self._forget_id()
        self._next = "lose"
        self.wake()

    async def subscribe(self, topics):
        self.topics = topics
        self.wake()

    async def unsubscribe(self):
        self.topics, self._must_leave = (), True
        self.wake()

    async def close(self):
        self._is_closing = True
        await self.unsubscribe()
        while self._must_leave:
            await self.wait()
