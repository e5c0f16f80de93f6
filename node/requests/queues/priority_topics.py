"""Gives workers the topics that a queue's setting `include_priority_topics` adds to their own. Loop thread only.

Only a caller's own right to read a topic makes a queue begin in it. So whoever may change a queue cannot use the
setting to read a topic, to keep its records from deletion, or to learn whether it exists.
"""

import asyncio
import contextlib
from collections.abc import Mapping
from typing import NamedTuple

from penstock.node.coordinators.queue.messages import WorkerRequest, WorkerResponse
from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.node.process.clock import loop_s
from penstock.node.requests.queues.router import QueueRouter
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.queues import QueueInfo
from penstock.raft.metadata.view import MetadataCache
from penstock.v1.access_service_pb2 import OPERATION_READ, RESOURCE_TYPE_GROUP, RESOURCE_TYPE_TOPIC

LEFT_OUT_S = 60.0
"""A topic for which a queue had no capacity is left out for this long."""
BEGIN_S = 5.0
"""The creation of a topic waits at most this long for queues to begin in it."""

type TopicNames = Mapping[bytes, str]
"""The names of topics by their ids."""


class _WaitingCall(NamedTuple):
    permissions: CallerPermissions
    included: TopicNames


def included_topics(image: MetadataImage, info: QueueInfo) -> TopicNames:
    """Return the topics with a priority that can have jobs now, the highest first. None without the setting."""
    if not info.settings.include_priority_topics:
        return {}
    names = sorted(info.priorities, key=lambda name: -info.priorities[name])
    topics = (image.topics[image.topic_ids[name]] for name in names if name in image.topic_ids)
    return {one.topic_id: one.name for one in topics if not (one.internal or one.config.mirror or one.config.restoring)}


class PriorityTopics:
    """The router of workers' calls that adds included topics. Timeouts are in seconds; errors are PenstockError."""

    def __init__(self, view: MetadataCache, router: QueueRouter) -> None:
        self._view = view
        self._router = router
        self._included: dict[str, TopicNames] = {}
        """A cache of `included_topics` in the current image, by queue."""
        self._left_out: dict[tuple[int, bytes], float] = {}
        """Until when a topic is left out, by the ids of queue and topic."""
        self._waiting: dict[str, dict[asyncio.Timeout, _WaitingCall]] = {}
        """The calls that wait for jobs, by queue. Each has the timeout that interrupts it."""

    def on_image(self, old: MetadataImage, new: MetadataImage) -> None:
        """Interrupt the waiting calls whose topics have changed."""
        if old.queues is new.queues and old.topics is new.topics and old.access is new.access:
            return
        former, self._included = self._included, {}
        for name, calls in self._waiting.items():
            included = self._of_queue(name)
            if included != former.get(name) or (included and old.access is not new.access):
                for interruption, call in calls.items():
                    if not interruption.expired() and self._readable(name, call.permissions) != call.included:
                        interruption.reschedule(0)

    def _of_queue(self, name: str) -> TopicNames:
        if (included := self._included.get(name)) is None:
            info = self._view.image.queues.get(name)
            included = self._included[name] = {} if info is None else included_topics(self._view.image, info)
        return included

    def _readable(self, name: str, permissions: CallerPermissions) -> TopicNames:
        included = self._of_queue(name)
        if not (included and permissions.is_enforced):
            return included
        may = permissions.may
        return {key: topic for key, topic in included.items() if may(OPERATION_READ, RESOURCE_TYPE_TOPIC, topic)}

    async def begin(self, info: QueueInfo, permissions: CallerPermissions, timeout_s: float) -> None:
        """Let a queue begin in the included topics that the caller may read, as far as it has capacity."""
        topic_ids, deadline_s = list(self._readable(info.name, permissions)), loop_s() + timeout_s
        if topic_ids and not await self._attach(info.name, topic_ids, deadline_s):
            for topic_id in topic_ids:
                if not await self._attach(info.name, [topic_id], deadline_s):
                    self._left_out[info.queue_id, topic_id] = loop_s() + LEFT_OUT_S

    async def on_created(self, topic: str, permissions: CallerPermissions, timeout_s: float) -> None:
        """Let the queues that include a new topic begin in it, if its creator could take their jobs. Raises nothing."""
        image, may, deadline_s = self._view.image, permissions.may, loop_s() + min(timeout_s / 2, BEGIN_S)
        topic_id = image.topic_ids.get(topic, b"")
        for name in [name for name, info in image.queues.items() if topic in info.priorities]:
            is_allowed = may(OPERATION_READ, RESOURCE_TYPE_GROUP, name) and topic_id in self._readable(
                name, permissions
            )
            if is_allowed and loop_s() < deadline_s:
                with contextlib.suppress(PenstockError, TimeoutError):  # the queue then begins with its first worker
                    async with asyncio.timeout_at(deadline_s):
                        await self._attach(name, [topic_id], deadline_s)

    async def _attach(self, name: str, topic_ids: list[bytes], deadline_s: float) -> bool:
        """Return whether the queue had capacity for all these topics."""
        try:
            await self._router.attach(name, topic_ids, deadline_s - loop_s())
        except PenstockError as error:
            if error.reason is not Reason.QUEUE_LIMIT:
                raise
            return False
        return True

    async def work(
        self, request: WorkerRequest, permissions: CallerPermissions, timeout_s: float
    ) -> tuple[WorkerResponse, TopicNames]:
        """Like `QueueRouter.work`, with the included topics that the caller may read. Also return these."""
        if (request.settlements or not request.wait_ms) and not self._of_queue(request.queue):
            return await self._router.work(request, timeout_s), {}  # nothing to add, and no wait to interrupt
        began_s, elapsed_ms, attempt = loop_s(), 0, request
        while True:
            call = _WaitingCall(permissions, self._readable(request.queue, permissions))
            response = await self._once(attempt, call, timeout_s - elapsed_ms / 1000)
            if response is not None:
                if elapsed_ms:
                    response = response._replace(waited_ms=response.waited_ms + elapsed_ms)
                return response, call.included
            elapsed_ms = int(1000 * (loop_s() - began_s))
            attempt = request._replace(wait_ms=max(0, request.wait_ms - elapsed_ms))

    async def _once(self, request: WorkerRequest, call: _WaitingCall, timeout_s: float) -> WorkerResponse | None:
        """Return None if the call has had no effect, and must be made again with other topics."""
        added, deadline_s = self._added(request, call.included) if call.included else (), loop_s() + timeout_s
        extended = request._replace(topic_ids=request.topic_ids + added) if added else request
        try:
            if request.wait_ms and not request.settlements:
                return await self._wait(extended, call, timeout_s)
            return await self._router.work(extended, timeout_s)
        except PenstockError as error:
            if not added or error.reason is not Reason.QUEUE_LIMIT or loop_s() >= deadline_s:
                raise
        await self._router.attach(request.queue, request.topic_ids, deadline_s - loop_s())  # named ones must fit
        await self.begin(self._router.info(request.queue), call.permissions, deadline_s - loop_s())
        return None

    def _added(self, request: WorkerRequest, included: TopicNames) -> tuple[bytes, ...]:
        if self._left_out:
            now_s = loop_s()
            self._left_out = {key: until_s for key, until_s in self._left_out.items() if until_s > now_s}
        named = set(request.topic_ids)
        return tuple(one for one in included if one not in named and (request.queue_id, one) not in self._left_out)

    async def _wait(self, request: WorkerRequest, call: _WaitingCall, timeout_s: float) -> WorkerResponse | None:
        """Return None if `on_image` has interrupted the call. Jobs that were on their way are put back."""
        calls, interruption = self._waiting.setdefault(request.queue, {}), asyncio.timeout(None)
        calls[interruption] = call
        try:
            async with interruption:
                return await self._router.work(request, timeout_s)
        except TimeoutError:
            if not interruption.expired():
                raise
            return None
        finally:
            del calls[interruption]
            if not calls:
                del self._waiting[request.queue]
