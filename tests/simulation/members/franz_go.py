"""franz-go's consumer, by the rules of consumer_group_848.go and consumer_group.go in version 1.21.

Callbacks run beside the program, and nothing limits the time between its polls. It can add topics, but not
unsubscribe: for that it is closed. Each assignment begins a session, which has its callbacks and its heartbeats, and
which ends before the next one begins.
"""

import asyncio

from penstock.node.kafka.errors import ErrorCode
from tests.simulation.members.nodes import DisconnectedError
from tests.simulation.members.process import BACKOFF_S, HEARTBEAT_S, MAX_POLL_S, NOTHING, RETRIABLE, Process, synced

REQUEST_TIMEOUT_S = 10.0
RETRY_TIMEOUT_S = 45.0
"""For how long a request of the group is repeated: the session timeout."""
FAST_CHECK_S = 0.5
"""A cooperative member of the classic protocol sends one more heartbeat so soon after each assignment."""


class FranzGo(Process):
    """What both protocols have in common."""

    polls = False

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._callbacks = None
        self._managing = None

    async def run(self):
        self._managing = self.spawn(self._manage())

    async def _manage(self):
        raise NotImplementedError

    async def _leave(self):
        raise NotImplementedError

    async def _finish_callbacks(self):
        if self._callbacks is not None:
            await asyncio.shield(self._callbacks)

    async def _lose_all(self):
        await self._finish_callbacks()
        await self.program.revoke()

    async def _insist(self, request, timeout_s=REQUEST_TIMEOUT_S, purpose=""):
        """Send the same request, to whichever node coordinates, until it is answered. None: it has given up."""
        deadline = self.now + RETRY_TIMEOUT_S
        while self.now < deadline:
            await self.find_coordinator()
            try:
                response = await self.ask(request, timeout_s, purpose)
                if response.error_code not in RETRIABLE:
                    return response
            except DisconnectedError:
                pass
            await asyncio.sleep(2.5 * BACKOFF_S)
        return None

    async def subscribe(self, topics):
        self.topics = tuple(sorted({*self.topics, *topics}))
        self.wake()

    async def unsubscribe(self):
        """It cannot."""

    async def close(self):
        if self._managing is not None:
            self._managing.cancel()
        await self._lose_all()
        self.topics = ()
        await self._leave()


class FranzGoConsumer(FranzGo):
    """KIP-848.

    - It names what it was told last, as soon as it has given up the rest: its program may not have the new partitions
      yet. Until then it names nothing, whatever happens.
    - It names partitions with all other fields, whenever they differ from those last named or it has none.
    - It takes every assignment, and sends no heartbeat until the callbacks of the former one are over.
    - After UNKNOWN_MEMBER_ID it takes a new id.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.member_id = self.new_member_id()
        self._epoch = 0
        self._told = self._assigned = NOTHING
        """The latter is without the topics that it does not know yet. It names them all the same."""
        self._named = None
        self._is_revoking = False
        self._due = 0.0

    async def _manage(self):
        while True:
            self._epoch, self._named, self._is_revoking = 0, None, False
            self._told = self._assigned = NOTHING
            await self.find_coordinator()
            code, interval_s = await self._heartbeat()
            while not code:
                code = await self._session(interval_s)
            if self._epoch > 0:
                self.note_removal(code)
                await self._lose_all()
                if code == ErrorCode.UNKNOWN_MEMBER_ID:
                    self.member_id = self.new_member_id()
            await asyncio.sleep(2.5 * BACKOFF_S)

    async def _session(self, first_interval_s):
        """Return when another assignment has come, or with the code of an error that ends the membership."""
        assigned, self._due = self._assigned, self.now + first_interval_s
        self._is_revoking = True
        self._callbacks = self.spawn(self._call_back(assigned))
        while self._assigned == assigned:
            if self.now < self._due:
                await self.wait(self._due)
                continue
            await self.find_coordinator()
            code, interval_s = await self._heartbeat()
            if code and code not in RETRIABLE:
                return code
            self._due = self.now + interval_s
        await self._finish_callbacks()
        await self.program.revoke(NOTHING)
        return ErrorCode.NONE

    async def _call_back(self, assigned):
        if lost := self.program.reads - assigned:
            await self.program.revoke(lost)
        self._is_revoking = False
        if lost or self.rng.random() < 0.5:  # the heartbeats may not be listening yet
            self._due = self.now
            self.wake()
        await self.program.assign(assigned)

    async def _heartbeat(self):
        """Return the code of the answer, and when to send the next heartbeat."""
        owned = self._assigned | self._told
        said = owned, self.topics
        is_same = owned and self._named == said and not self._is_in_other_order()
        if self._is_revoking or is_same:
            request = self.consumer_heartbeat(self._epoch)
        else:
            request = self.consumer_heartbeat(self._epoch, owned=owned, topics=self.topics, is_full=True)
        try:
            response = await self.ask(request, REQUEST_TIMEOUT_S)
        except DisconnectedError:
            response = None
        if response is None or response.error_code:
            self._named = None
            return ErrorCode.COORDINATOR_NOT_AVAILABLE if response is None else response.error_code, 2.5 * BACKOFF_S
        if request.topic_partitions is not None:
            self._named = said
        self._epoch = response.member_epoch
        if (told := self.told(response)) is not None:
            self._told = told
        if (resolved := self.resolved(self._told)) or not self._told:
            self._assigned = resolved
        return ErrorCode.NONE, response.heartbeat_interval_ms / 1000

    def _is_in_other_order(self):
        """It compares lists of topics that come from a map, so with several it sometimes finds a difference."""
        return len({topic for topic, _ in self._assigned}) > 1 and self.rng.random() < 0.2

    async def _leave(self):
        await self._insist(self.consumer_heartbeat(self.leave_epoch))


class FranzGoClassic(FranzGo):
    """The classic protocol.

    - JoinGroup and SyncGroup have a connection of their own. Heartbeat and LeaveGroup use another.
    - It repeats each request as it is, also at the next coordinator.
    - A JoinGroup names its partitions with the generation of the latest answer to one. If that is refused for its id,
      it asks again with another id and the same partitions.
    """

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._generation = -1
        self._must_join = self._has_synced = False
        self._joining = None

    async def _manage(self):
        while True:
            topics = self.topics
            self._joining = self.spawn(self._join_and_sync())
            code, told = await asyncio.shield(self._joining)
            if not code:
                code = await self._session(told, topics)
            if code != ErrorCode.REBALANCE_IN_PROGRESS:
                self._on_error(code)
                await self._lose_all()
                await asyncio.sleep(2.5 * BACKOFF_S)

    def _on_error(self, code):
        if self._has_synced:
            self.note_removal(code)
        self._has_synced = False

    async def _join_and_sync(self):
        request = self.join_group(self.program.reads, self._generation)
        response = await self._insist(request, MAX_POLL_S + REQUEST_TIMEOUT_S, "group")
        if response is not None and response.error_code in {ErrorCode.MEMBER_ID_REQUIRED, ErrorCode.UNKNOWN_MEMBER_ID}:
            is_unknown = response.error_code == ErrorCode.UNKNOWN_MEMBER_ID
            if is_unknown:
                self._on_error(response.error_code)
                await asyncio.sleep(BACKOFF_S)  # the library does not wait, which would only cost time here
            self.member_id = "" if is_unknown else response.member_id
            return ErrorCode.REBALANCE_IN_PROGRESS, None
        if response is not None and not response.error_code:
            self.member_id, self._generation = response.member_id, response.generation_id
            response = await self._insist(self.sync_group(self._generation), MAX_POLL_S + REQUEST_TIMEOUT_S, "group")
        if response is None or response.error_code:
            return ErrorCode.COORDINATOR_NOT_AVAILABLE if response is None else response.error_code, None
        self._has_synced = True
        return ErrorCode.NONE, synced(response)

    async def _session(self, told, topics):
        """Return the code with which the session ends."""
        self._must_join = False
        self._callbacks = self.spawn(self._call_back(told))
        due = self.now + (HEARTBEAT_S if self.settings.is_eager else FAST_CHECK_S)
        is_ending = False
        while not (is_ending and self._callbacks.done()):
            if not is_ending and (self._must_join or topics != self.topics):
                is_ending, self._callbacks = True, self.spawn(self._end_session(self._callbacks))
                self._callbacks.add_done_callback(lambda _: self.wake())
            if self.now < due:
                await self.wait(due)
                continue
            response = await self._insist(self.heartbeat(self._generation))
            code, due = (
                ErrorCode.COORDINATOR_NOT_AVAILABLE if response is None else response.error_code,
                self.now + HEARTBEAT_S,
            )
            if code == ErrorCode.REBALANCE_IN_PROGRESS:
                self._must_join = True
            elif code:
                return code
        return ErrorCode.REBALANCE_IN_PROGRESS

    async def _call_back(self, told):
        if lost := self.program.reads - told:
            await self.program.revoke(lost)
            self._must_join = True
            self.wake()
        await self.program.assign(told)

    async def _end_session(self, callbacks):
        await callbacks
        await self.program.revoke(None if self.settings.is_eager else NOTHING)

    async def _leave(self):
        if self._joining is not None:
            await self._joining
        if self.member_id and self.settings.instance_id is None:
            await self._insist(self.leave_group())
