"""Backs up a queue page by page while it works, across coordinators, and restores each backup into an empty one."""

from collections import Counter

from penstock.node.coordinators.queue import operations
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from tests.simulation.queues import counters
from tests.violation import Violation


class Backup:
    """One backup of a queue. It only looks, so it does not change the course of its world."""

    def __init__(self, audit, queue):
        self._audit, self._info, self._image = audit, queue.info, queue.context.coordinator.image
        self._position, self._pages = operations.StatePosition(), []
        accounts = audit.accounts_of(queue.info.queue_id, self._image)
        self._before = [(one, one.cursor, set(one.entries), Counter(one.closings)) for one in accounts]

    def go_on(self, core):
        """Read a page, between two steps. Return False if the backup is over."""
        queue = core.queues.get(self._info.queue_id)
        if queue is None or core.context.image.topics is not self._image.topics:
            return False
        page, self._position = operations.read_state(queue, self._position)
        self._pages.append(page)
        if self._position is None:
            self._check(self._restored())
        return self._position is not None

    def _restored(self):
        core = QueueCoordinatorCore(1)
        core.context.image, core.context.open_limit = self._image, 1_000_000
        queue = core.queues[self._info.queue_id] = core.view(self._info)
        for page in self._pages:
            for _ in range(2):  # as after an unknown outcome
                operations.restore_state(page, {}, queue)
        counters.check_counters(core)
        return queue

    def _check(self, restored):
        """A job that was not settled before the backup ended is a job after the restore, and nothing else is."""
        facts = self._audit.facts
        facts["backups"] += 1
        facts["backups of several pages"] += len(self._pages) > 1
        met = {one.topic_id for one in self._audit.accounts_of(self._info.queue_id, self._image)}
        for account, cursor, entries, closings in self._before:
            if account.topic_id not in met & restored.partitions.keys():  # a reset has made the queue forget the topic
                continue
            partition = restored.partitions[account.topic_id][account.partition]
            for offset in range(partition.floor, min(partition.cursor, account.cut_at)):
                is_steady = account.closings[offset] == closings[offset] and (offset in entries or offset >= cursor)
                is_open = offset in account.entries and not account.entries[offset].is_done
                if is_steady and is_open and offset not in partition.entries:
                    raise Violation(f"NoJobLost: {account}: a backup lacks {offset}, which is open")
                if offset in partition.entries and offset not in account.records.jobs:
                    raise Violation(f"OnlyCommitted: {account}: a backup has {offset}, which is no job")
