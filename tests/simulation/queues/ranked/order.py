"""Rule 125: looks at each delivery, and at what its call could have had instead.

Priorities are taken from the queue's settings, and jobs from the entries, never from what the ranking has noted.
"""

from collections import Counter
from contextlib import contextmanager
from math import ceil
from unittest import mock

from penstock.node.coordinators.queue import priorities
from penstock.node.coordinators.queue.queue import Queue
from tests.violation import Violation


@contextmanager
def watched():
    """Check all queues while this lasts, and count what was seen."""
    facts, watches, deliver, serve = Counter(), {}, Queue._deliver, Queue.serve

    def checked_serve(queue):
        watch = watches.get(queue) or watches.setdefault(queue, Watch(queue, facts))
        watch.begin_step()
        serve(queue)
        watch.end_step()

    def checked_deliver(queue, selection, call, delivery):
        watches[queue].on_delivery(selection, call, delivery)
        return deliver(queue, selection, call, delivery)

    with mock.patch.multiple(Queue, serve=checked_serve, _deliver=checked_deliver):
        yield facts


def _has_at_hand(partition):
    """Suspects that are kept apart do not count, since not every worker may have them."""
    entries = (partition.entries[offset] for offset in partition._contents)
    is_ready = any(partition._may_give(one) and not partition.queue.suspects.is_kept_apart(one) for one in entries)
    return is_ready or bool(partition.ahead and not partition.is_full)


class Watch:
    """Of one queue at one coordinator."""

    def __init__(self, queue, facts):
        self._queue, self._facts, self._coordinator = queue, facts, queue.context.coordinator
        self._began_ms = self._coordinator.now_ms
        self._first_calls_ms = {}  # by worker
        self._held_since_ms = {}  # by selection
        self._info = self._ranks = None

    def begin_step(self):
        queue = self._queue
        names = {topic.topic_id: name for name, topic in queue.topics.items()}
        ranks = {one: queue.info.priorities.get(names[one.topic_id], 0) for one in queue.all_partitions()}
        if (queue.info, ranks) != (self._info, self._ranks):
            self._info, self._ranks, self._levels = queue.info, ranks, sorted(set(ranks.values()))
            self._given = self._early = 0
            self._passed = Counter()  # by priority: the jobs of the highest one that have passed it in a row
        for call in queue.waiting_calls():
            self._first_calls_ms.setdefault(call.request.worker, call.arrived_ms)
        self._had_at_hand = {one for one in ranks if _has_at_hand(one)}

    def on_delivery(self, selection, call, delivery):
        entries = [self._queue.partitions[job.topic_id][job.partition].entries[job.offset] for job in delivery.jobs]
        given = [self._ranks[entry.partition] for entry in entries]
        at_hand = {self._ranks[one] for one in self._had_at_hand if one in selection.members and _has_at_hand(one)}
        if any(self._is_kept_apart(entry) for entry in entries):
            if min(given) < max(at_hand, default=min(given)) and not self._info.settings.lower_priority_percent:
                raise Violation("Priority: a suspect has passed a job of a higher priority")
            return
        self._check_order(given, [self._ranks[one] for one in self._due(selection, call)])
        self._check_share(given, at_hand)

    def _is_kept_apart(self, leased):
        is_last = leased.used >= self._info.settings.max_deliveries
        return leased.is_suspect and (leased.limit or is_last)

    def _due(self, selection, call):
        """Yield the partitions whose jobs a call must wait for. No limit of a hold can be over so soon."""
        now_ms, reads = self._coordinator.now_ms, self._queue.reads
        is_new_member = now_ms + 1 - self._first_calls_ms[call.request.worker] < priorities.MEMBER_HOLD_MS
        for one in self._ranks:
            if one not in selection.members and not (call.request.partitions and is_new_member):
                continue
            is_unread = one.unread and not one.is_full and one.error is None and one not in reads._failed
            is_due = is_unread and now_ms - self._began_ms < priorities.HOLD_MS
            if is_due or (one in self._had_at_hand and _has_at_hand(one)):
                yield one

    def _check_order(self, given, waiting):
        """Jobs pass those of a higher priority only within the share."""
        percent = self._info.settings.lower_priority_percent
        early = sum(rank < max(waiting, default=rank) for rank in given)
        self._given, self._early = self._given + len(given), self._early + early
        self._facts["jobs of the share"] += early
        if 100 * self._early > percent * self._given:
            text = f"{self._early} of {self._given} jobs have passed higher priorities, and the share is {percent}%"
            raise Violation(f"Priority: {text}")

    def _check_share(self, given, at_hand):
        """A priority with jobs at hand is passed only until its part of the share is one job."""
        percent = self._info.settings.lower_priority_percent
        for rank in self._levels[:-1]:
            passing = given.count(self._levels[-1]) if rank in at_hand else 0
            self._facts["urgent jobs that passed others"] += passing
            self._passed[rank] = self._passed[rank] + passing if rank in at_hand and rank not in given else 0
            if percent and self._passed[rank] > ceil((100 - percent) * (len(self._levels) - 1) / percent):
                raise Violation(f"Share: {self._passed[rank]} jobs in a row have passed priority {rank} at {percent}%")

    def end_step(self):
        now_ms, coordinator = self._coordinator.now_ms, self._coordinator
        held = [one for one in self._queue._awaited if one.is_held]
        self._facts["holds of members"] += any(one.is_part for one in held)
        self._held_since_ms = {one: self._held_since_ms.get(one, now_ms) for one in held if not one.is_part}
        self._facts["holds for reads"] += len(self._held_since_ms)
        if (held_ms := now_ms - min(self._held_since_ms.values(), default=now_ms)) > priorities.HOLD_MS:
            raise Violation(f"Hold: jobs are still held back for a read after {held_ms} ms")
        is_ranked = len(self._levels) > 1 and coordinator.open_jobs < coordinator.open_limit
        if is_ranked and any(one.is_full and not one.entries for one in self._ranks):
            raise Violation("Reserve: a partition without open jobs is full")
