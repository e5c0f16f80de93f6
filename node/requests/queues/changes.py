"""Creates, changes, pauses and deletes queues (share groups), and waits until all nodes know it. Loop thread only."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Mapping
from functools import partial
from weakref import WeakValueDictionary

from penstock.internal.v1 import controller_pb2
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.internal.v1.queues_pb2 import ConfirmPauseRequest, QueueHolds
from penstock.node.cluster.controller import ControllerClient
from penstock.node.cluster.forwarding import after_write
from penstock.node.cluster.metadata_propagation import MetadataPropagationWaiter
from penstock.node.coordinators.queue.local_coordinators import LocalQueueCoordinators
from penstock.node.guard.access.audit import MAX_USER_DETAILS, note_settings
from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.node.process.clock import loop_s
from penstock.node.process.log_output import RateLimitedLogger
from penstock.node.requests.queues.router import CHECK_UNUSED, CONFIRM_PAUSE, FIND_HOLDS, QueueRouter
from penstock.node.requests.queues.settings import check_dead_letter_topic, check_name
from penstock.protocol.dead_letter_rules import is_default_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import DEFAULT_MAX_DELIVERIES
from penstock.protocol.printable import command_line
from penstock.protocol.reasons import Reason
from penstock.protocol.wording import counted
from penstock.raft.metadata.command import QUEUE_ORDER_LEVEL, all_support, check_level, level_of
from penstock.raft.metadata.prefix_usage import queue_growth_problem
from penstock.raft.metadata.queues import QueueInfo, QueueSettings, settings_problem, settings_record
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import queue_service_pb2 as v1
from penstock.v1.access_service_pb2 import OPERATION_WRITE, RESOURCE_TYPE_TOPIC

_log = logging.getLogger(__name__)
SPREAD_S = 2.0
"""How long a change waits for all nodes to know it. A slower node learns of it after it was confirmed."""
_REASONS = {
    metadata.REFUSAL_LIMIT: Reason.QUEUE_LIMIT,
    metadata.REFUSAL_NAME_TAKEN: Reason.INVALID_QUEUE_NAME,
    metadata.REFUSAL_MALFORMED: Reason.INVALID_ARGUMENT,
    metadata.REFUSAL_INVALID: Reason.INVALID_ARGUMENT,
}
_TABLES = frozenset({"kept", "priorities"})
_UNLOGGED_DEFAULTS = {
    "lower_priority_percent": 0,
    "include_priority_topics": False,
    "paused": False,
    "is_pause_copied": False,
    "default_deliveries_named": False,
}
"""The audit log does not name these for a new queue."""

type Change = Callable[[QueueSettings], QueueSettings]


def _note(old: QueueSettings | None, new: QueueSettings) -> None:
    """Add the changes to the audit log, except the settings kept for Kafka without effect, which may be any text."""
    old_settings = {} if old is None else old._asdict()
    before = old_settings or _UNLOGGED_DEFAULTS
    changed = {key: value for key, value in new._asdict().items() if key not in _TABLES and value != before.get(key)}
    note_settings(old_settings, changed)
    _note_priorities({} if old is None else dict(old.priorities), dict(new.priorities))


def _note_priorities(old: Mapping[str, int], new: Mapping[str, int]) -> None:
    changed = sorted(topic for topic in {*old, *new} if old.get(topic) != new.get(topic))
    for topic in changed[:MAX_USER_DETAILS]:
        note_settings({"priority": old.get(topic, 0)}, {"priority": new.get(topic, 0)}, topic=topic)
    if len(changed) > MAX_USER_DETAILS:
        note_settings({}, {"more_priorities": len(changed) - MAX_USER_DETAILS})


def _paused(settings: QueueSettings, *, is_copy: bool) -> QueueSettings:
    """Return the settings with a pause. An operator's pause replaces a copied one, and never the other way round."""
    return settings if is_copy and settings.paused else settings._replace(paused=True, is_pause_copied=is_copy)


def _resumed(settings: QueueSettings, *, is_copy: bool) -> QueueSettings:
    """Return the settings without their pause. A mirror ends only one that it has made."""
    is_kept = is_copy and not settings.is_pause_copied
    return settings if is_kept else settings._replace(paused=False, is_pause_copied=False)


class QueueChanges:
    """The submitter of changes of queues. Timeouts are in seconds, and every coroutine raises PenstockError.

    The caller's rights on the queue are checked before; those on a dead-letter topic are checked here.
    """

    def __init__(
        self,
        view: MetadataCache,
        controller: ControllerClient,
        others: MetadataPropagationWaiter,
        coordinators: LocalQueueCoordinators,
        router: QueueRouter,
    ) -> None:
        self._view = view
        self._controller = controller
        self._others = others
        self._coordinators = coordinators
        self._router = router
        self._creating = WeakValueDictionary[str, asyncio.Lock]()
        """A lock for each queue that is being created, so that a hundred workers make one change."""
        self._refusals = RateLimitedLogger(_log)

    async def prepare(self, name: str, timeout_s: float) -> None:
        """Check that a queue may have this name, and see to it that it has a coordinator."""
        self._coordinators.check_serving()
        check_name(self._view.image, name)
        await self._coordinators.ensure_topic(timeout_s)

    async def ensure(self, name: str, settings: QueueSettings, timeout_s: float) -> QueueInfo:
        """Return a queue. If it does not exist, it is created with these settings, which name no dead-letter topic."""
        deadline_s = loop_s() + timeout_s
        while (info := self._view.image.queues.get(name)) is None:
            async with self._creating.setdefault(name, asyncio.Lock()):
                if name not in self._view.image.queues:
                    await self.prepare(name, deadline_s - loop_s())
                    await self._submit(metadata.AlterQueue(name=name, settings=settings_record(settings)), deadline_s)
        return info

    async def create(
        self,
        name: str,
        settings: QueueSettings,
        caller: CallerPermissions,
        timeout_s: float,
        *,
        validate_only: bool,
        is_copy: bool = False,
    ) -> QueueSettings:
        """Create a queue, and return its settings. No quota refuses a copy. Raises QUEUE_EXISTS."""
        deadline_s = loop_s() + timeout_s
        self._coordinators.check_serving()
        check_name(self._view.image, name)
        settings = self._checked(settings, QueueSettings(), caller)
        _note(None, settings)
        created = metadata.AlterQueue(name=name, settings=settings_record(settings), is_exempt_from_quota=is_copy)
        is_attempted = False
        while (existing := self._view.image.queues.get(name)) is None:
            if validate_only:
                self._check_quota(created)
                return settings
            with after_write(may_have_written=is_attempted):
                await self.prepare(name, deadline_s - loop_s())
                await self._submit(created, deadline_s)
            is_attempted = True
        if not is_attempted or existing.settings != settings:  # equal settings: a retry may have been refused
            raise PenstockError(Reason.QUEUE_EXISTS, f"queue {name!r} already exists", {"queue": name})
        return settings

    async def alter(
        self,
        name: str,
        change: Change,
        caller: CallerPermissions,
        timeout_s: float,
        *,
        validate_only: bool,
        is_copy: bool = False,
    ) -> QueueSettings:
        """Change the settings of a queue, and return them. `change` may be called again.

        Raises UNKNOWN_QUEUE, and QUEUE_IN_USE if jobs would lose their order or their dead letters. A copy brings its
        own jobs and letters.
        """
        deadline_s, is_attempted = loop_s() + timeout_s, False
        while True:
            with after_write(may_have_written=is_attempted):  # STALE may be the answer to a retry
                info = self._router.info(name)
                settings = self._checked(change(info.settings), info.settings, caller)
                _note(info.settings, settings)
                await self._check_target(info, settings.dead_letter_topic, deadline_s)
                if settings.dead_letter_topic != info.settings.dead_letter_topic and not is_copy:
                    await self._check_letters_unneeded(name, deadline_s)
                if changes_order := settings.ordered != info.settings.ordered:
                    check_level(self._view.image, QUEUE_ORDER_LEVEL)
                if changes_order and not is_copy:
                    await self._check_none_open(name, deadline_s)
                altered = metadata.AlterQueue(
                    name=name,
                    queue_epoch=info.queue_epoch,
                    settings=settings_record(settings),
                    is_exempt_from_quota=is_copy,
                    changes_order=changes_order,
                )
                if validate_only:
                    self._check_quota(altered)
                    return settings
                version = await self._submit(altered, deadline_s)
            if version:
                if changes_order:
                    with after_write(may_have_written=True):
                        await self._confirm(name, version, deadline_s)
                return settings
            is_attempted = True

    async def _confirm(self, name: str, version: int, deadline_s: float) -> v1.PauseQueueResponse:
        """Return when no coordinator can lease a job by metadata before this version (rule 132)."""
        confirmation = ConfirmPauseRequest(queue=name, metadata_version=version)
        return await self._router.call(CONFIRM_PAUSE, confirmation, deadline_s - loop_s())

    async def pause(self, request: v1.PauseQueueRequest, timeout_s: float) -> v1.PauseQueueResponse:
        """Pause a queue, and return when no coordinator can lease a job any more (rule 132)."""
        deadline_s, name = loop_s() + timeout_s, request.queue
        was_paused, version = await self._switch(request, partial(_paused, is_copy=request.is_copy), deadline_s)
        try:
            response = await self._confirm(name, version, deadline_s)
        except PenstockError as error:
            if request.validate_only or error.reason is Reason.UNKNOWN_QUEUE:
                raise
            text = f"queue {name!r} is paused, but its coordinator has not confirmed that, and may still give jobs"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, f"{text}: pause it again ({error.message})") from error
        response.was_paused, response.metadata_version = was_paused, version
        return response

    async def resume(self, request: v1.ResumeQueueRequest, timeout_s: float) -> v1.ResumeQueueResponse:
        """End the pause of a queue, if it has one."""
        was_paused, version = await self._switch(
            request, partial(_resumed, is_copy=request.is_copy), loop_s() + timeout_s
        )
        return v1.ResumeQueueResponse(was_paused=was_paused, metadata_version=version)

    async def _switch(
        self, request: v1.PauseQueueRequest | v1.ResumeQueueRequest, change: Change, deadline_s: float
    ) -> tuple[bool, int]:
        """Return whether the queue was paused at first, and a version of the metadata that has the change.

        It is submitted even if it changes nothing here, since this node's metadata may be old.
        """
        was_paused, is_attempted = self._router.info(request.queue).settings.paused, False
        while True:
            with after_write(may_have_written=is_attempted):
                info = self._router.info(request.queue)
                settings = change(info.settings)
                _note(info.settings, settings)
                if request.validate_only:
                    return was_paused, self._view.image.version
                record = settings_record(settings)
                altered = metadata.AlterQueue(name=info.name, queue_epoch=info.queue_epoch, settings=record)
                if version := await self._submit(altered, deadline_s):
                    return was_paused, version
            is_attempted = True

    def _check_quota(self, change: metadata.AlterQueue) -> None:
        """Refuse a dry run as the metadata would refuse the change."""
        problem = queue_growth_problem(self._view.image, change.name, change.settings.max_open)
        if problem and not change.is_exempt_from_quota:
            raise PenstockError(Reason.QUEUE_LIMIT, problem)

    async def _check_target(self, info: QueueInfo, target: str, deadline_s: float) -> None:
        if target and target != info.settings.dead_letter_topic:
            description = await self._router.describe(info.name, deadline_s - loop_s())
            if target in description.summary.topics:
                text = f"queue {info.name!r} takes jobs from topic {target!r}, so that cannot be its dead-letter topic"
                raise PenstockError(Reason.INVALID_ARGUMENT, text)

    async def _check_none_open(self, name: str, deadline_s: float) -> None:
        """Refuse to change the order of jobs that are open: only an ordered queue knows their keys (rule 51)."""
        if count := (await self._router.describe(name, deadline_s - loop_s())).summary.counts.open:
            text = f"queue {name!r} has {counted(count, 'open job')}, and its order can change only while it has none"
            listing = command_line("penstock queue leases", name, options="--all")
            advice = "let its workers run it empty, since a pause or a stop leaves open the jobs that they put back"
            raise PenstockError(Reason.QUEUE_IN_USE, f"{text}: {advice}. `{listing}` lists the open jobs")

    async def _check_letters_unneeded(self, name: str, deadline_s: float) -> None:
        """Refuse to leave a dead-letter topic whose letters wait, or have the content of jobs (rule 81)."""
        holds = await self._router.call(FIND_HOLDS, QueueHolds(queue=name), deadline_s - loop_s())
        if holds.jobs_in_letters:
            text = f"queue {name!r} has retried jobs ({holds.jobs_in_letters:,}) that need their dead letters"
            raise PenstockError(Reason.QUEUE_IN_USE, f"{text}: change its dead-letter topic when they are finished")
        if count := holds.letters:
            text = f"queue {name!r} has {counted(count, 'dead letter')}, which no retry would find in another topic"
            retry, describe = (command_line(f"penstock queue {verb}", name) for verb in ("retry", "describe"))
            drop = f"`penstock topic trim TOPIC --everything` for each topic of theirs that `{describe}` names"
            raise PenstockError(Reason.QUEUE_IN_USE, f"{text}: first run `{retry}`, or drop them with {drop}")

    async def delete(self, name: str, timeout_s: float, *, force: bool, validate_only: bool) -> None:
        """Delete a queue and its default dead-letter topics. Raises UNKNOWN_QUEUE, and without `force` QUEUE_IN_USE."""
        deadline_s, queue_id = loop_s() + timeout_s, self._router.info(name).queue_id
        if not force:
            await self._router.call(CHECK_UNUSED, v1.DeleteQueueRequest(queue=name), timeout_s)
        while not validate_only and (info := self._view.image.queues.get(name)) and info.queue_id == queue_id:
            await self._submit(metadata.AlterQueue(name=name, queue_epoch=info.queue_epoch, delete=True), deadline_s)
        if not validate_only and name not in (image := self._view.image).queues:
            own = [topic_id for topic, topic_id in image.topic_ids.items() if is_default_of(name, topic)]
            await self._controller.delete_if_possible(own, deadline_s)

    def _checked(
        self, settings: QueueSettings, old_settings: QueueSettings, caller: CallerPermissions
    ) -> QueueSettings:
        """Validate settings, and return them as they are stored.

        The caller becomes the user who writes dead letters if it changes their topic, or if no user is recorded yet.
        """
        if problem := settings_problem(settings):
            raise PenstockError(Reason.INVALID_ARGUMENT, problem)
        # Any other number shows that it was named. Beside an older node, this one cannot be told from the default.
        if settings.max_deliveries != DEFAULT_MAX_DELIVERIES or not all_support(self._view.image, QUEUE_ORDER_LEVEL):
            settings = settings._replace(default_deliveries_named=False)
        if not settings.dead_letter_topic:
            return settings._replace(dead_letter_user="", dead_letter_host="")
        if settings.dead_letter_topic == old_settings.dead_letter_topic and settings.dead_letter_user:
            return settings
        caller.check(OPERATION_WRITE, RESOURCE_TYPE_TOPIC, settings.dead_letter_topic)
        check_dead_letter_topic(self._view.image, settings.dead_letter_topic)
        return settings._replace(dead_letter_user=caller.identity.user, dead_letter_host=caller.identity.host)

    async def _submit(self, change: metadata.AlterQueue, deadline_s: float) -> int:
        """Submit a change, and return its metadata version. 0: it was based on old metadata, which is refreshed now."""
        if loop_s() >= deadline_s:
            raise PenstockError(Reason.OUTCOME_UNKNOWN, f"queue {change.name!r} was not changed in time; try again")
        if (level := level_of(metadata.MetadataCommand(alter_queue=change))) > self._view.image.feature_level:
            await self._controller.require_level(level, deadline_s - loop_s())
        request = controller_pb2.ChangeQueueRequest(change=change)
        response = await self._controller.change_queue(request, deadline_s - loop_s())
        refusal = response.result.refusal
        if refusal == metadata.REFUSAL_LIMIT and not change.queue_epoch:  # some of Kafka's clients show no message
            self._refusals.say(f"queue {change.name!r} cannot be created: {response.result.detail}")
        if refusal not in {metadata.REFUSAL_UNSPECIFIED, metadata.REFUSAL_STALE}:
            raise PenstockError(_REASONS.get(refusal, Reason.INTERNAL), response.result.detail)
        with contextlib.suppress(TimeoutError):
            await self._view.wait_for(response.metadata_version, deadline_s - loop_s())
        await self._others.apply(response.metadata_version, max(0.0, min(SPREAD_S, (deadline_s - loop_s()) / 2)))
        return response.metadata_version if refusal == metadata.REFUSAL_UNSPECIFIED else 0
