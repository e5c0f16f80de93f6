"""The invariants of queues, rules 47 to 58 and 132: judged by what is committed, and what workers have said and heard.

The audit replays the whole history of __queues with code of its own. Each change in it needs a cause: a record that
exists, a worker's word, a letter, a purge. Each answer that a worker gets must be in that history already.
"""

import math
from bisect import bisect_right
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import NamedTuple

from penstock.internal.v1 import queues_pb2 as pb
from penstock.node.coordinators.queue.letters import PREFIX
from penstock.node.coordinators.queue.messages import AGAIN, DONE, EXTEND, GIVE_UP, GONE, LOST, OK, UNTOUCHED
from penstock.node.coordinators.queue.records import QueueLogTable
from penstock.raft.metadata.image import EMPTY_IMAGE
from tests.simulation.cluster.checks import records_of
from tests.simulation.cluster.clocks import EPOCH_S
from tests.simulation.queues.records import Records
from tests.violation import Violation

NEVER = 1 << 62
JOB_BYTES = 20_000
"""Worlds put this in the place of MAX_JOB_BYTES."""
ROUNDING_S = 0.002
LEASE_LATE_S = 0.35
"""A lease ends at most so long after its time, beside the commits that it waits for: its grace, and one tick."""


class Open(NamedTuple):
    """What the log says of an open record."""

    deliveries: int
    has_expired: bool
    due_ms: int
    lease: bytes
    worker: str
    letter_batch: bytes
    target: bytes
    lost: int
    is_suspect: bool
    is_done: bool
    letter: tuple[bytes, int, int] | None
    key_hash: int | None = None
    """None: it is written without order."""


def _all(entry):
    return entry.deliveries + entry.lost


def _holds_keys(settings):
    """Rule 51: whether no failed attempt gives up a job that has a key."""
    is_named = settings.dead_letter_topic or settings.max_deliveries != 5 or settings.default_deliveries_named
    return settings.ordered and not is_named


@dataclass
class Delivery:
    """A lease of one record."""

    deliveries: int
    worker: str
    duration_s: float
    began: float
    written: float = 0.0
    """When the log last had it."""
    until: float = 0.0
    """Its worker holds the record up to then, by its own clock."""
    is_received: bool = False
    word: int = 0
    """The action that the worker has sent to end it."""
    not_before: float = 0.0
    is_closed: bool = False
    """The record has stopped being open since."""
    is_overtaken: bool = False
    """The late DONE of an earlier delivery has ended it."""


@dataclass
class Account:
    """One partition in one queue."""

    queue_id: int
    topic_id: bytes
    partition: int
    records: Records
    cursor: int = -1
    entries: dict = field(default_factory=dict)
    deliveries: dict = field(default_factory=lambda: defaultdict(dict))
    """By offset and lease number."""
    accepted: set = field(default_factory=set)
    """Offset, member of Kafka's protocol, and DONE or GIVE_UP: that may count for any of the member's deliveries."""
    released: set = field(default_factory=set)
    """Offset and member of Kafka's protocol that has said AGAIN, which may count likewise."""
    changed: set = field(default_factory=set)
    """Offsets, each with an action that an operator has asked for, or with a worker that may lose its lease."""
    not_before: dict = field(default_factory=dict)
    closings: Counter = field(default_factory=Counter)
    """By offset: how often the record has stopped being open."""
    letters: dict = field(default_factory=lambda: defaultdict(list))
    """By offset: the topic id, partition and offset of each of the record's dead letters."""
    buried: set = field(default_factory=set)
    """Offsets of records that stopped being open for the first time when they had their letter."""
    cut_at: int = NEVER
    """From here on an unclean election has replaced records, so an offset may stand for several."""
    unopened: set = field(default_factory=set)
    """Offsets of records that were replaced, and have not been opened since."""

    def __str__(self):
        return f"queue {self.queue_id}, partition {self.partition} of {self.topic_id.hex()[-6:]}"


class Audit:
    """Is told all that is committed. `is_removed(topic_id, partition, offset)`: whether cleanup may have taken it.

    `believed_s()`: by how much a clock that a coordinator may trust has been behind, and ahead.
    `names`: the queues whose workers report to it, if not all do. It judges no others.
    """

    def __init__(self, scheduler, is_removed, believed_s=lambda: (0.0, 0.0), names=None):
        self._scheduler = scheduler
        self._is_removed = is_removed
        self._believed_s = believed_s
        self._names = names
        self.images = [EMPTY_IMAGE]
        self.records = defaultdict(Records)
        self.accounts = {}
        self.facts = Counter()
        self.progress = 0
        """Grows with each change of a cursor or an entry."""
        self.step_s = None
        """The longest step of the coordinator. None: it may stall, or be replaced, which prolongs leases."""
        self._stepped_at = []
        self.may_reset = False
        self.is_compacted = lambda *_: False
        self.tables = defaultdict(QueueLogTable)
        """By partition of __queues: its whole history, as the product reads it."""
        self._topics = defaultdict(dict)
        self._numbers = set()
        self._owed, self._letters, self._retried = Counter(), Counter(), Counter()
        self._oversized, self._excused = set(), Counter()
        self._moved = Counter()
        """Letters that were owed to a topic, and went to another one before they were written."""
        self._cuts = {}
        self._paused, self._resumed = set(), Counter()
        """The queues whose pause is confirmed, and the metadata version that has last resumed each queue."""

    @property
    def image(self):
        return self.images[-1]

    def breach(self, invariant, text):
        self._scheduler.fail(Violation(f"{invariant}: {text}"))

    def account(self, queue_id, topic_id, partition):
        key = queue_id, topic_id, partition
        if key not in self.accounts:
            self.accounts[key] = Account(*key, self.records[key[1:]], cut_at=self._cuts.get(key[1:], NEVER))
        return self.accounts[key]

    def accounts_of(self, queue_id, image):
        """Return those of the topics that a queue has met, and that exist."""
        topics = [image.topics[one] for one in self._topics[queue_id].values() if one in image.topics]
        return [self.account(queue_id, topic.topic_id, one.partition) for topic in topics for one in topic.partitions]

    def _exists(self, account):
        queues = self.image.queues.values()
        return account.topic_id in self.image.topics and any(info.queue_id == account.queue_id for info in queues)

    # ---- topics

    def on_batch(self, topic_id, partition, batch):
        """A batch of a topic is committed."""
        self.records[topic_id, partition].append(batch)
        for known in records_of(batch):
            if (origin := self._origin(known.headers)) is not None:
                account, offset = origin
                account.letters[offset].append((topic_id, partition, known.offset))
                self._on_letter(account, offset, topic_id, known)

    def _origin(self, headers):
        """Return the account and the offset that a dead letter names, or None for another record."""
        told = {name.removeprefix(PREFIX): value for name, value in headers}
        if "source" not in told:
            return None
        source = bytes.fromhex(told["source"].decode())
        return self.account(int.from_bytes(source[:8]), source[-16:], int(told["partition"])), int(told["offset"])

    def on_too_large(self, target, letters, *, is_written):
        """Rule 54: a topic has refused a letter batch as too large. `is_written`: another attempt got through."""
        self.facts["split letter batches"] += len(letters) > 1
        for letter in letters:
            account, offset = self._origin((one.key, one.value) for one in letter.headers)
            if len(letters) == 1:
                self._oversized.add((str(account), offset, target))
            else:
                self._excused[str(account), offset, target] += is_written

    def _on_letter(self, account, offset, target, letter):
        key = str(account), offset, target
        self._letters[key] += 1
        self._retried[key[:2]] += 1
        self.facts["letters"] += 1
        if offset >= account.cut_at or (account.cut_at < NEVER and self._owed[key]):
            return  # what is left of a letter batch gets a new number
        if self._letters[key] > self._owed[key] + self._excused[key]:
            self.breach("OneLetter", f"{account}: letter {self._letters[key]} of {offset}, {self._owed[key]} are due")
        record = account.records.jobs[offset]
        if (letter.key, letter.value) != record[:2] and self._has_content(account, offset, account.entries.get(offset)):
            self.breach("LetterContent", f"{account}: the letter of {offset} has {letter.value!r}")

    def on_cut(self, topic_id, partition, end):
        """An unclean election has taken the records from this offset on."""
        records = self.records[topic_id, partition]
        self._cuts[topic_id, partition] = min(end, self._cuts.get((topic_id, partition), NEVER))
        for key, account in self.accounts.items():
            if key[1:] == (topic_id, partition):
                account.cut_at = min(account.cut_at, end)
                account.unopened |= set(range(end, records.end))
        records.cut(end)

    def on_purge(self, topic_id, partition, offset):
        """An operator asks a queue to drop the jobs below an offset."""
        records = self.records[topic_id, partition]
        records.purged_below = max(records.purged_below, offset)

    def _is_no_job(self, account, offset):
        record = account.records.jobs.get(offset)
        is_huge = record is not None and len(record.value or b"") > JOB_BYTES
        return is_huge or self._is_removed(account.topic_id, account.partition, offset)

    def _has_content(self, account, offset, entry):
        """Whether a job has its record, or else the dead letter by which it was retried."""
        letter = entry and entry.letter
        if letter and letter[0] in self.image.topics and not self._is_removed(*letter):
            return not self.is_compacted(account.topic_id, account.partition, offset)
        return not self._is_no_job(account, offset)

    # ---- pauses

    def on_paused(self, queue_id, version):
        """An operator has heard that the pause in this version of the metadata holds."""
        if version > self._resumed[queue_id]:
            self._paused.add(queue_id)
            self.facts["pauses"] += 1

    def on_resumed(self, queue_id):
        """The latest metadata ends a pause."""
        self._paused.discard(queue_id)
        self._resumed[queue_id] = self.image.version

    # ---- the log of __queues

    def on_step(self, index, value):
        """A record of a partition of __queues is committed."""
        self.tables[index].apply(value)
        self._stepped_at.append(self._scheduler.now)
        record = pb.QueueLogRecord.FromString(value)
        image = self.images[bisect_right(self.images, record.metadata_version, key=lambda one: one.version) - 1]
        numbers = set()
        for change in record.queues:
            info = next(info for info in image.queues.values() if info.queue_id == change.queue_id)
            if self._names is not None and info.name not in self._names:
                continue
            settings = info.settings
            for topic in change.topics:
                self._topics[change.queue_id][topic.name] = topic.topic_id
            opened = reserved = 0
            reserve = max(1, settings.max_open // 10) if settings.priorities else 0  # rule 125
            for written in change.partitions:
                account = self.account(change.queue_id, written.topic_id, written.partition)
                more = self._on_partition(account, written, settings, numbers)
                if len(account.entries) <= reserve:
                    reserved += more
                else:
                    opened += more
            count = sum(len(account.entries) for account in self.accounts_of(change.queue_id, image))
            if opened and count - reserved > settings.max_open:
                self.breach("MaxOpen", f"queue {change.queue_id} has {count} open jobs of {settings.max_open}")
            self.facts["full queues"] += count >= settings.max_open
        if repeated := {number for number in numbers if (index, number) in self._numbers}:
            self.breach("FreshNumbers", f"lease number {min(repeated).hex()} is given again")
        self._numbers |= {(index, number) for number in numbers}

    def _on_partition(self, account, written, settings, numbers):
        """Return how many records were opened."""
        if written.cleared:
            self._clear(account, written.cursor)
        before, former = dict(account.entries), account.cursor
        changed = dict.fromkeys(written.gone)
        for group in written.entries:
            lease, letter_batch = group.lease, group.parcel
            state = group.deliveries, group.has_expired, group.due_ms, lease.number, lease.worker
            entry = Open(
                *state,
                letter_batch.number,
                letter_batch.topic_id,
                group.lost_deliveries,
                group.suspect,
                group.is_done,
                None,
            )
            changed |= dict.fromkeys(group.offsets, entry)
            for offset, at in zip(group.offsets, group.letters.offsets, strict=False):
                changed[offset] = entry._replace(letter=(group.letters.topic_id, group.letters.partition, at))
            for offset, hashed in zip(group.offsets, group.key_hashes, strict=False):
                changed[offset] = changed[offset]._replace(key_hash=hashed)
            for offset in group.offsets if lease.number else ():
                if lease.number not in account.deliveries[offset]:
                    numbers.add(lease.number)
                deliveries = group.deliveries + group.lost_deliveries
                fresh = Delivery(deliveries, lease.worker, lease.duration_ms / 1000, self._scheduler.now)
                account.deliveries[offset].setdefault(lease.number, fresh).written = self._scheduler.now
        self._move_cursor(account, written.cursor, changed)
        for offset, new in changed.items():
            self.progress += new != before.get(offset)
            account.entries[offset] = new
            if new is None:
                del account.entries[offset]
            if offset >= former:
                account.unopened.discard(offset)
            if offset < account.cut_at:
                self._change(account, offset, (before.get(offset), new), settings, is_new=offset >= former)
        for offset, new in changed.items():
            old = before.get(offset)
            if new is not None and new.lease and (old is None or old.lease != new.lease) and offset < account.cut_at:
                self._check_lease(account, offset, settings)
        return len(account.entries.keys() - before.keys())

    def _clear(self, account, cursor):
        if (account.entries or account.cursor > 0) and not self.may_reset:
            self.breach("NoJobLost", f"{account} begins anew, and nobody has asked for that")
        for offset, entry in account.entries.items():
            self._end_lease(account, offset, entry)
            self._note_closed(account, offset)
        account.entries, account.not_before, account.cursor = {}, {}, cursor if self.may_reset else -1

    def _move_cursor(self, account, cursor, changed):
        """Rules 50 and 58: it passes only what is decided, and each job that it passes has an entry."""
        former, account.cursor = account.cursor, cursor
        self.progress += cursor != former
        self.facts["cursors that went back"] += cursor < former
        if cursor < min(former, account.cut_at):
            self.breach("CursorGoesOn", f"{account}: the cursor goes from {former} to {cursor}")
        for offset in range(max(0, former), min(cursor, account.cut_at)):
            if offset in changed or self._may_go(account, offset):
                continue
            if offset >= account.records.stable_end:
                self.breach("OnlyCommitted", f"{account}: the cursor passes {offset}, which is not decided")
            elif offset in account.records.jobs:
                self.breach("NoJobLost", f"{account}: the cursor passes {offset} without an entry")

    def _change(self, account, offset, states, settings, *, is_new):
        old, new = states
        if old is not None and old.lease and new is None and not (old.key_hash and settings.ordered):
            account.deliveries[offset][old.lease].is_overtaken = self._is_done_late(account, offset, old)
        if new is not None and new.is_done:
            self._check_done_late(account, offset, old, new)
        if old is not None and old.lease and (new is None or new.lease != old.lease):
            self._end_lease(account, offset, old)
        is_retried = (
            old
            and new
            and old.letter_batch
            and (not new.letter_batch or new.letter != old.letter or _all(new) < _all(old))
        )
        if old is not None and (new is None or is_retried):
            self._close(account, offset, old)
            old, is_new = None, False
        elif old is None and new is None and is_new and not self._may_go(account, offset):
            self.breach("NoJobLost", f"{account}: {offset} goes as it is opened")
        if new is None:
            return
        if old is None:
            self._open(account, offset, is_new=is_new)
            if is_new and settings.ordered and new.key_hash is None:
                self.breach("KeyOrder", f"{account}: {offset} is opened without order")
        self._count(account, offset, old, new)
        if old is not None and new.key_hash and _holds_keys(settings):
            self._check_held(account, offset, old, new)
        if old is not None and old.letter_batch and old.target != new.target:
            key = str(account), offset, old.target
            self._moved[key] += self._letters[key] + self._moved[key] < self._owed[key]
        if new.letter_batch and (old is None or not old.letter_batch or old.target != new.target):
            self._owed[str(account), offset, new.target] += 1
            is_invalid = is_new and offset in account.records.jobs and account.records.jobs[offset].due_ms is None
            self.facts["invalid delays"] += is_invalid
            if not (is_invalid or (old and old.letter_batch) or self._is_given_up(account, offset, old, settings)):
                self.breach("NoJobLost", f"{account}: {offset} is given up without a cause, after {old}")

    def _is_done_late(self, account, offset, old):
        """Rule 49: whether a worker has said DONE to another delivery since the job's last retry or reset."""
        return any(
            one.word == DONE or (offset, one.worker, DONE) in account.accepted
            for number, one in account.deliveries[offset].items()
            if number != old.lease and not one.is_closed
        )

    def _check_done_late(self, account, offset, old, new):
        """A job that is done stays only for the lease that it had."""
        if old is None or not old.lease or new.lease != old.lease or not self._is_done_late(account, offset, old):
            self.breach("NoJobLost", f"{account}: {offset} is {new} without a cause, after {old}")
        self.facts["keys that waited for a holder"] += 1

    def _check_held(self, account, offset, old, new):
        """Rule 51: a job that fails beyond the default number of attempts has a delay."""
        attempts = new.deliveries - bool(new.lease)
        if old.lease and old.lease != new.lease and not new.letter_batch and attempts == old.deliveries >= 5:
            self.facts["held keys"] += 1
            if not new.due_ms and (offset, "retry") not in account.changed:
                self.breach("NothingEarly", f"{account}: {offset} holds its key, and comes again at once")

    def _open(self, account, offset, *, is_new):
        if offset not in account.records.jobs:
            self.breach("OnlyCommitted", f"{account}: {offset} is opened, and is no committed record")
        if not is_new:
            self.facts["retried jobs"] += 1
            self._retried[str(account), offset] -= 1
            if self._retried[str(account), offset] < 0 and not self.may_reset:
                self.breach("SettledStays", f"{account}: {offset} is open again without a letter to retry")

    def _count(self, account, offset, old, new):
        """Rule 53. A delivery is taken back only if its worker says so, or has never heard of it.

        It stays an attempt only if its worker has said how that went.
        """
        leased = bool(new.lease and (old is None or old.lease != new.lease))
        attempts, lost = (leased, 0) if old is None else (old.deliveries + leased, old.lost)
        allowed = {(attempts, lost)}
        if old is not None and old.lease and old.lease != new.lease:
            ended = account.deliveries[offset][old.lease]
            if not (new.letter_batch or self._has_failed(account, offset, old)):
                allowed = set()
            allowed |= {(attempts - 1, lost + 1)}
            allowed |= {(attempts - 1, lost)} if ended.word == UNTOUCHED or not ended.is_received else set()
        if (new.deliveries, new.lost) not in allowed:
            self.breach("Deliveries", f"{account}: {offset} goes from {old} to {new}")
        self.facts["lost deliveries"] += new.lost > lost

    def _has_failed(self, account, offset, old):
        return self._has_said(account, offset, old, AGAIN) or (offset, old.worker) in account.released

    def _end_lease(self, account, offset, old):
        """Rule 48."""
        if not old.lease:
            return
        delivery, now = account.deliveries[offset][old.lease], self._scheduler.now
        if delivery.until > now and not delivery.is_overtaken and (offset, old.worker) not in account.changed:
            self.breach("LeaseHolds", f"{account}: {old.worker} loses {offset} {delivery.until - now:.3f} s early")
        if self.step_s is not None and (over_s := now - delivery.written - delivery.duration_s) > LEASE_LATE_S:
            steps = len(self._stepped_at) - bisect_right(self._stepped_at, now - over_s)
            if over_s > LEASE_LATE_S + steps * self.step_s:
                self.breach("LeaseEnds", f"{account}: {old.worker} keeps {offset} for {over_s:.3f} s too long")
        self.facts["expiries"] += not delivery.word
        self.facts["leases that ended in a pause"] += account.queue_id in self._paused
        if delivery.not_before and now < delivery.began + delivery.duration_s:
            account.not_before[offset] = delivery.not_before

    def _close(self, account, offset, old):
        """Rules 50 and 54: a record is done, has its letter, or goes for a reason that the manual names."""
        is_late = not old.letter_batch and self._is_done_late(account, offset, old)
        self.facts["jobs that were done late"] += is_late
        self._note_closed(account, offset)
        if old.letter_batch:
            key = str(account), offset, old.target
            letters = self._letters[key] + self._moved[key]
            if letters < self._owed[key] and key in self._oversized and (offset, "drop") in account.changed:
                self._owed[key] -= 1
                self._excused[key] += 1  # an attempt may still be under way
            has_cause = letters >= self._owed[key]
            if account.letters[offset] and account.closings[offset] == 1:
                account.buried.add(offset)
        else:
            is_done = is_late or self._has_said(account, offset, old, DONE)
            has_cause = is_done or self._may_go(account, offset, old)
            self.facts["done" if is_done else "purged or vanished"] += 1
        if not has_cause:
            self.breach("NoJobLost", f"{account}: {offset} goes without a cause, after {old}")

    def _note_closed(self, account, offset):
        account.not_before.pop(offset, None)
        account.closings[offset] += 1
        for delivery in account.deliveries[offset].values():
            delivery.is_closed = True

    def _may_go(self, account, offset, entry=None):
        is_dropped = offset < account.records.purged_below or (offset, "drop") in account.changed
        return is_dropped or not self._has_content(account, offset, entry)

    def may_be_closed(self, account, offset):
        """Whether a job has a cause to be over. A coordinator shows that before its step is committed."""
        words = {one.word for one in account.deliveries[offset].values()}
        return account.closings[offset] or account.letters[offset] or DONE in words or self._may_go(account, offset)

    def _has_said(self, account, offset, old, action):
        if old is None or not old.lease:
            return False
        return account.deliveries[offset][old.lease].word == action or (offset, old.worker, action) in account.accepted

    def _is_given_up(self, account, offset, old, settings):
        if self._has_said(account, offset, old, GIVE_UP) or self._is_no_job(account, offset):
            return True
        most = settings.max_deliveries
        if old is None:
            return False
        is_spent = old.deliveries >= most and not (old.key_hash and _holds_keys(settings))
        if is_spent and (not old.lease or self._has_failed(account, offset, old)):
            return True
        self.facts["suspects that were given up"] += most > 1
        return most == 1 or (not settings.paused and self._was_alone(account, offset, old))

    def _was_alone(self, account, offset, old):
        """Rule 53: whether a job has lost its last delivery as the only job of its worker."""
        queues = (one for image in self.images for one in image.queues.values() if one.queue_id == account.queue_id)
        limits = {one.settings.max_deliveries for one in queues}
        if not old.is_suspect or _all(old) < min(limits):
            return False
        others = (
            one.deliveries[at][entry.lease]
            for one in self.accounts_of(account.queue_id, self.image)
            for at, entry in one.entries.items()
            if entry.worker == old.worker
            if (one is not account or at != offset)
            and at < one.cut_at
            and not (one.changed or one.accepted or one.released)
        )
        return not any(one.is_received and not one.word for one in others)

    def _check_lease(self, account, offset, settings):
        """Rules 51 to 53 and 132, for a lease that is new."""
        if account.queue_id in self._paused:
            self.breach("Paused", f"{account}: {offset} is leased after the pause was confirmed")
        entry, record, now = account.entries[offset], account.records.jobs.get(offset), self._scheduler.now
        if record is None:
            return
        self.facts["leases"] += 1
        self.facts["jobs from letters"] += self._is_removed(account.topic_id, account.partition, offset) and bool(
            entry.letter
        )
        if entry.deliveries > settings.max_deliveries and not (record.key is not None and _holds_keys(settings)):
            self.breach("Deliveries", f"{account}: {offset} has delivery {entry.deliveries}")
        behind_s, ahead_s = self._believed_s()
        # One coordinator notes the end of a back-off by its clock, and the next one may judge it by another.
        due_ms = record.due_ms
        if due_ms is None:  # only a retry gives it
            due_ms = 0 if account.letters[offset] else math.inf
        due = max(due_ms / 1000 - EPOCH_S, account.not_before.pop(offset, 0.0) - behind_s) - ahead_s
        self.facts["delays"] += due > 0
        if due > now + ROUNDING_S and (offset, "retry") not in account.changed:
            self.breach("NothingEarly", f"{account}: {offset} is given {due - now:.3f} s early")
        for other, state in account.entries.items() if entry.key_hash is not None and record.key is not None else ():
            is_alike = other != offset and other < account.cut_at and account.records.jobs[other].key == record.key
            if is_alike and (state.lease or (other < offset and not self._is_no_job(account, other))):
                self.breach("KeyOrder", f"{account}: {offset} is given while {other} is {state}")

    # ---- workers

    def on_job(self, queue_id, job, number, until, worker):
        """A worker has got a job, and holds it until then."""
        account, offset = self.account(queue_id, job.topic_id, job.partition), job.offset
        delivery = account.deliveries[offset].get(number)
        if offset >= account.cut_at:
            return
        if delivery is None or delivery.deliveries != job.deliveries:
            self.breach("AnswersAreCommitted", f"{account}: {worker} gets {offset} by a lease that the log lacks")
            return
        if (job.key, job.value) != account.records.jobs[offset][:2]:
            self.breach("OnlyCommitted", f"{account}: {worker} gets {job.value!r} as {offset}")
        delivery.is_received = True
        self._hold(account, offset, number, until, worker)

    def _hold(self, account, offset, number, until, worker):
        """Rule 48: nobody else holds the record, since the log has no other lease of it."""
        delivery, entry = account.deliveries[offset][number], account.entries.get(offset)
        is_accepted = any((offset, worker, action) in account.accepted for action in (DONE, GIVE_UP))
        if until <= self._scheduler.now or delivery.word or is_accepted or (offset, worker) in account.changed:
            return
        if delivery.is_overtaken:
            return
        delivery.until = max(delivery.until, until)
        if entry is None or entry.lease != number:
            self.breach("LeaseHolds", f"{account}: {worker} believes that it holds {offset}, which is {entry}")

    def on_sent(self, queue_id, settlement, number, worker):
        """A worker sends a settlement for the delivery with this number."""
        account, action = self.account(queue_id, *settlement[:2]), settlement.action
        deliveries = account.deliveries[settlement.offset]
        if action == EXTEND or number not in deliveries:
            return
        delivery = deliveries[number]
        delivery.until = 0.0
        if not delivery.word and action == AGAIN and settlement.delay_ms:
            delivery.not_before = self._scheduler.now + settlement.delay_ms / 1000
        delivery.word = action
        if settlement.by_member and action == AGAIN:
            account.released.add((settlement.offset, worker))
        if settlement.by_member and action in {DONE, GIVE_UP}:
            account.accepted.add((settlement.offset, worker, action))
            for other in deliveries.values():
                other.until = 0.0 if other.worker == worker else other.until

    def on_result(self, queue_id, settlement, result, sent, worker):
        """Rules 47 and 49: what a worker is told of a settlement is what the log says."""
        account, offset, number = self.account(queue_id, *settlement[:2]), settlement.offset, settlement.lease
        delivery, entry = account.deliveries[offset].get(number), account.entries.get(offset)
        if delivery is None or offset >= account.cut_at or not self._exists(account):
            return
        self.facts["late settlements"] += result != OK
        is_running = entry is not None and entry.lease == number
        if result == GONE or (result == OK and settlement.action == DONE):
            is_true = delivery.is_closed or entry.is_done
        elif result == LOST:
            is_true = not is_running
            if settlement.action == DONE and not (delivery.is_closed or entry.letter_batch):
                self.breach("DoneCounts", f"{account}: {worker} has done {offset}, which stays {entry}")
        elif settlement.action == EXTEND:
            is_true = delivery.written >= sent
            self.facts["extensions"] += 1
            self._hold(account, offset, number, sent + delivery.duration_s, worker)
        else:
            is_true = not is_running or (settlement.by_member and settlement.action != GIVE_UP)
        if not is_true:
            text = f"{worker} hears {result} for action {settlement.action} on {offset}, which is {entry}"
            self.breach("AnswersAreCommitted", f"{account}: {text}")

    # ---- the end

    def unfinished(self, topics_of):
        """Say what a queue has left to do, or return None. `topics_of(name)`: the topics that its workers ask for."""
        image = self.image
        for info in image.queues.values():
            for topic in (image.topics[image.topic_ids[one]] for one in topics_of(info.name) if one in image.topic_ids):
                for one in topic.partitions:
                    account = self.account(info.queue_id, topic.topic_id, one.partition)
                    left = [offset for offset in account.records.jobs if offset >= account.cursor]
                    if account.entries or left or account.cursor > account.records.end:
                        return f"{account} has {dict(list(account.entries.items())[:3])} open and {left[:3]} unread"
        return None

    def at_end(self):
        """Each record that has taken the place of another was a job too."""
        for account in self.accounts.values():
            if self._exists(account) and (missed := sorted(account.unopened & account.records.jobs.keys())):
                self.breach("NoJobLost", f"{account}: {missed} came after an unclean election, and were never opened")
