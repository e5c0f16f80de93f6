"""Deliberate bugs of queues: each of rules 47 to 58 and 132 taken away. The worlds of queues must show each."""

from unittest import mock

from penstock.node.coordinators.queue import administration, core, operations, records
from penstock.node.coordinators.queue.coordinator import QueueCoordinator
from penstock.node.coordinators.queue.core import QueueCoordinatorCore
from penstock.node.coordinators.queue.messages import DONE, EXTEND, GONE, WorkerResponse
from penstock.node.coordinators.queue.partition import CoordinatorContext, Entry, QueueContext, QueuePartition
from penstock.node.coordinators.queue.queue import Queue
from penstock.node.coordinators.queue.suspects import Suspects
from penstock.node.requests.queues import leader_reads
from penstock.v1.common_pb2 import ISOLATION_READ_UNCOMMITTED
from tests.mutation import Edit, Mutant, violations
from tests.simulation.queues import counters, run

BUDGET = 1_000
_step, _submit, _write = QueueCoordinatorCore.step, QueueCoordinatorCore.submit, QueueCoordinator._write
_expire, _load_queue = QueuePartition.expire, records.load_queue


def _run_for_the_audit(seed):
    """Run a world without looks into the coordinator's memory, so that only the audit can catch a bug."""
    with mock.patch.object(counters, "CHECKED_SHARE", 0.0):
        return run(seed)


def _answered_at_once(is_meant):
    def step(self, given):
        made = _step(self, given)
        early = [one for one in made.answers if isinstance(one[1], WorkerResponse) and is_meant(one[0].request, one[1])]
        for call, answer in early:
            call.reply(answer)
        return made._replace(answers=[one for one in made.answers if one not in early])

    return QueueCoordinatorCore, "step", step


def _only(action):
    return lambda request, _: not request.max_jobs and [one.action for one in request.settlements] == [action]


def _gone_at_once(self, call):
    request, queue = call.request, self.queues.get(call.request.queue_id)
    if queue is not None and not request.max_jobs and len(request.settlements) == 1:
        topic_id, index, offset, *_ = request.settlements[0]
        for partition in queue.partitions.get(topic_id, [])[index : index + 1]:
            if offset < partition.cursor and offset not in partition.entries:
                call.reply(WorkerResponse([GONE]))
                return
    _submit(self, call)


def _expire_in_memory(self, entry):
    _expire(self, entry)
    if entry.offset in self.entries and entry.letter_batch is None:
        del self.changed[entry.offset]


def _send_at_once(self):
    for order in self._writing.letter_batches:
        self._spawn(self._send(order))
    self._writing = self._writing._replace(letter_batches=())
    _write(self)


def _loaded_without(**forgotten):
    def load_queue(queue, stored, image):
        for partition in stored.partitions.values():
            entries = partition.entries.items()
            partition.entries = {offset: (*own, state._replace(**forgotten)) for offset, (*own, state) in entries}
        return _load_queue(queue, stored, image)

    return core, "load_queue", load_queue


def _mutant(name, rule, what, change, *, first_seed=0):
    """`change` is a patch, or the arguments of an Edit."""
    changes = (change if len(change) == 3 else Edit(*change),)
    return Mutant(
        name, rule, what, changes, worlds=violations(_run_for_the_audit), budget=BUDGET, first_seed=first_seed
    )


MUTANTS = [
    _mutant(
        "a lease at once",
        "47",
        "jobs are given before their leases are committed",
        _answered_at_once(lambda _, answer: answer.jobs),
    ),
    _mutant(
        "an extension at once",
        "47",
        "an extension is confirmed before it is committed",
        _answered_at_once(_only(EXTEND)),
        first_seed=6,
    ),
    _mutant(
        "a settlement at once",
        "47",
        "DONE is confirmed before it is committed",
        _answered_at_once(_only(DONE)),
    ),
    _mutant(
        "GONE at once",
        "47",
        "a repeated DONE hears GONE while its original is not committed",
        (QueueCoordinatorCore, "submit", _gone_at_once),
        first_seed=74,
    ),
    _mutant(
        "leases forgotten at loading",
        "48",
        "a new coordinator takes leased records for waiting ones",
        _loaded_without(lease=None),
        first_seed=3,
    ),
    _mutant(
        "expiry not written",
        "48",
        "the end of a lease is only in memory, so the next coordinator revives it",
        (QueuePartition, "expire", _expire_in_memory),
        first_seed=17,
    ),
    _mutant(
        "purge drops leased entries",
        "48",
        "a purge or a trim takes a record from its worker",
        (QueuePartition, "sweep", "entry.lease is None and ", ""),
        first_seed=3,
    ),
    _mutant(
        "any worker is released",
        "48",
        "an operator ends the lease of another worker than the one that was named",
        (operations, "change_jobs", " and not is_held_by_other", ""),
        first_seed=31,
    ),
    _mutant(
        "leases end early",
        "48",
        "a lease ends before its worker believes so",
        (core, "LEASE_GRACE_MS", -200),
    ),
    _mutant(
        "any lease counts",
        "49",
        "a settlement of an earlier delivery counts for the present one",
        (QueuePartition, "settle", "lease.number == number if number", "True if number"),
    ),
    _mutant(
        "a late DONE is lost",
        "49",
        "a job runs again although its worker has done it",
        (QueuePartition, "settle", "if is_late else LOST", "if False else LOST"),
        first_seed=7_007,
    ),
    _mutant(
        "former leases forgotten at loading",
        "49",
        "a new coordinator does not count a late DONE",
        _loaded_without(first_lease=b""),
        first_seed=7_023,
    ),
    _mutant(
        "a DONE outlives a retry",
        "49",
        "the DONE of a delivery before a retry or reset finishes the job",
        (Entry, "was_given", 'b"" < self.first_lease <= number', "True"),
        first_seed=7_031,
    ),
    _mutant(
        "numbers without the epoch",
        "49",
        "a new coordinator gives the lease numbers of its predecessor again",
        (CoordinatorContext, "new_number", "self.leader_epoch", "0"),
        first_seed=1,
    ),
    _mutant(
        "a replaced coordinator judges",
        "49",
        "a lease of a later coordinator is said to be lost",
        (QueueCoordinatorCore, "_receive", "settlement.lease >= later", "False"),
        first_seed=1,
    ),
    _mutant(
        "cursor without entries",
        "50",
        "a record that is not leased at once is not written",
        (QueuePartition, "_insert", "self._note(entry.offset)", "self.queue.dirty[self] = None"),
    ),
    _mutant(
        "a cut log is not checked again",
        "50",
        "a cursor that goes back loses its leader epoch, so a deeper cut of the log is not noticed",
        (QueuePartition, "diverge", "self.cursor_epoch if last_epoch is None else last_epoch", "NO_EPOCH"),
        first_seed=53,
    ),
    _mutant(
        "putting back frees the key",
        "51",
        "a record is given while an earlier one of its key waits",
        (QueuePartition, "_may_give", "self._keys[hashed][0] == entry.offset and ", ""),
    ),
    _mutant(
        "leases of the key ignored",
        "51",
        "a retried record is given while a later one of its key is leased",
        (QueuePartition, "_may_give", " and hashed not in self._leased_keys", ""),
        first_seed=181,
    ),
    _mutant(
        "a late DONE frees the key",
        "51",
        "the next job of a key is given while a worker runs the one that was done late",
        (QueuePartition, "_finish_late", "entry.lease is not None and entry.key_hash", "False"),
        first_seed=7_023,
    ),
    _mutant(
        "a failing job frees its key",
        "51",
        "an ordered queue gives a job up although nobody has asked for dead letters",
        (Entry, "holds_key", False),
        first_seed=7_007,
    ),
    _mutant(
        "a held job spins",
        "51",
        "a job that holds its key comes again at once",
        (QueuePartition, "_put_back", "max(delay_ms, least_ms)", "delay_ms"),
        first_seed=7_007,
    ),
    _mutant(
        "unordered jobs are passed",
        "51",
        "a queue that has become ordered opens jobs beside those whose keys it does not know",
        (QueuePartition, "set_unordered", "self.has_unordered = has_unordered", "pass"),
        first_seed=7_020,
    ),
    _mutant(
        "wakes early",
        "52",
        "delays end too soon",
        (QueueCoordinatorCore, "step", "delays, context.trusted_ms)", "delays, context.trusted_ms + 400)"),
        first_seed=3,
    ),
    _mutant(
        "short back-offs",
        "52",
        "a job that is put back comes too soon",
        (QueueCoordinatorCore, "step", "backoffs, given.now_ms)", "backoffs, given.now_ms + 400)"),
        first_seed=8,
    ),
    _mutant(
        "only its own clock",
        "52",
        "delays never end at a node whose clock is wrong, although it knows the time of the others",
        (QueueCoordinator, "_time", " or wall.majority_ms()", ""),
        first_seed=9,
    ),
    _mutant(
        "any clock",
        "52",
        "delays end by a clock that is not trusted",
        (QueueCoordinatorCore, "_begin", "given.is_clock_trusted", "True"),
        first_seed=75,
    ),
    _mutant(
        "counts forgotten",
        "53",
        "a new coordinator counts deliveries from 0",
        _loaded_without(deliveries=0),
        first_seed=1,
    ),
    _mutant(
        "a lowered limit is not seen",
        "53",
        "a waiting record is given although it has had all deliveries that the queue now allows",
        (QueuePartition, "_first_of", "entry.deliveries >= most", "False"),
        first_seed=1,
    ),
    _mutant(
        "a lost delivery is an attempt",
        "53",
        "a job that its worker has never begun loses an attempt",
        (QueuePartition, "_lose", "entry.deliveries - 1", "entry.deliveries"),
    ),
    _mutant(
        "any suspect is blamed",
        "53",
        "all suspects that a worker held in their last delivery are given up",
        (Suspects, "on_lost", "is_last and loss.jobs == 1 and not holding.is_excused", "is_last"),
        first_seed=2_116,
    ),
    _mutant(
        "no topic, no letter",
        "54",
        "a queue that names no dead-letter topic drops its jobs",
        (Queue, "on_letter_batch", "if error is None and not order.is_addressed:", "if False:"),
    ),
    _mutant(
        "a retry needs the record",
        "81",
        "a retried job is dropped if its record is deleted",
        (QueuePartition, "_is_stale", "entry.letter is None", "True"),
        first_seed=2_007,
    ),
    _mutant(
        "letters forgotten at loading",
        "81",
        "a new coordinator does not know the letter of a retried job",
        _loaded_without(letter=None),
        first_seed=2_015,
    ),
    _mutant(
        "sent early",
        "54",
        "a letter batch is published before it is committed",
        (QueueCoordinator, "_write", _send_at_once),
        first_seed=1,
    ),
    _mutant(
        "renumbered",
        "54",
        "a letter batch that is sent again has another number",
        (Queue, "_refuse", "self.dead_letter_error = error", "letter_batch.source.repack(letter_batch)"),
        first_seed=14,
    ),
    _mutant(
        "gone early",
        "54",
        "the records of a letter batch go although its letters were not confirmed",
        (Queue, "on_letter_batch", "if error is not None:", "if False:"),
        first_seed=4,
    ),
    _mutant(
        "trimmed early",
        "55",
        "the log is trimmed before the last piece of the state is written again",
        (
            QueueCoordinatorCore,
            "_restate",
            "True) is None:\n        return None",
            "True) is None:\n        return self._restating and self._restated_from",
        ),
        first_seed=4,
    ),
    _mutant(
        "released by member id",
        "56",
        "a release without a lease number ends the member's present lease",
        (QueuePartition, "settle", "(not number or entry.has_expired)", "entry.has_expired"),
        first_seed=110,
    ),
    _mutant(
        "released after an expiry",
        "56",
        "a release of the delivery that has expired ends the next one",
        (QueuePartition, "settle", "(not number or entry.has_expired)", "not number"),
        first_seed=466,
    ),
    _mutant(
        "no limit",
        "57",
        "records are opened beyond max_open",
        (QueueContext, "is_full", False),
        first_seed=25,
    ),
    _mutant(
        "uncommitted",
        "58",
        "records of open and aborted transactions are jobs",
        (leader_reads, "ISOLATION_READ_COMMITTED", ISOLATION_READ_UNCOMMITTED),
        first_seed=2,
    ),
    _mutant(
        "topics by name",
        "58",
        "in a topic that was made again, the queue does not begin at the start",
        (Queue, "follow", "self._begin(topic, ())", "self._begin(topic, [1])"),
    ),
    _mutant(
        "queues by name",
        "58",
        "a call for a deleted queue is served by the one that has its name now",
        (
            QueueCoordinatorCore,
            "_queue",
            "if info is None or info.queue_id != queue_id:",
            "if not (queue_id := info and info.queue_id):",
        ),
        first_seed=302,
    ),
    _mutant(
        "a pause is not written",
        "132",
        "a pause is confirmed without a record, so the next coordinator may not know it",
        (operations, "confirm_pause", "queue.must_write = True", "pass"),
        first_seed=5_004,
    ),
    _mutant(
        "a pause is not awaited",
        "132",
        "a coordinator confirms a pause that its metadata does not have yet",
        (administration, "confirm_pause", "await at.dependencies.await_metadata(request.metadata_version)", "pass"),
        first_seed=5_000,
    ),
]
