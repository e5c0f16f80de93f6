"""Rule 77: what a new coordinator would load if records of __queues were given up.

It only looks, so it does not change the course of its world.
"""

from penstock.node.coordinators.queue import coordinator
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.coordinators.queue.records import QueueLogTable
from tests.simulation.queues import counters
from tests.violation import Violation


def check_gap(audit, log, rng):
    """Each job that is not over still comes, unless a reset, a retry or an unclean election has opened it."""
    batches = log.batches[log.start :]
    if not batches or audit.may_reset:
        return
    first = rng.randrange(len(batches))
    lost = slice(first, first + rng.choice((1, 3, 30)))
    batches[lost] = [one._replace(header=one.header._replace(record_count=0), payload=b"") for one in batches[lost]]
    table, core = QueueLogTable(log.start), QueueCoordinatorCore(1)
    coordinator._apply_batches(table, batches)
    list(core.load(table, audit.image, 0))
    core.on_committed(0)
    counters.check_counters(core)
    for queue_id, queue in core.queues.items():
        for partition in queue.all_partitions():
            account = audit.account(queue_id, partition.topic_id, partition.index)
            audit.facts["open jobs beside gaps"] += len(account.entries)
            for offset in range(partition.lowest_offset, min(partition.cursor, account.cut_at)):
                is_due = offset in account.entries or (offset >= account.cursor and offset in account.records.jobs)
                if is_due and not account.closings[offset] and offset not in partition.entries:
                    raise Violation(f"NoJobLost: {account}: {offset} is forgotten if records of the state are lost")
