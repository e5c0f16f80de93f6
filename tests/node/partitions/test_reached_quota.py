"""What a leader refuses while its topic's prefix is at its quota `stored_bytes`, and what it still takes."""

from dataclasses import replace
from hashlib import sha256
from random import Random
from unittest.mock import Mock

import pytest

from penstock.client.celery import messages
from penstock.client.celery.revoked import Revocation
from penstock.node.partitions import stored_bytes
from penstock.node.partitions.requests import AppendRequest, DeadLetterAppend, FreeingLetterAppend
from penstock.node.partitions.stored_bytes import QuotaOverdraft, ReachedQuota
from penstock.node.partitions.transaction_ports import TransactionKey, TransactionRegistrationStatus
from penstock.protocol.batch import NewRecord, ProducerStamp, build, header_of
from penstock.protocol.kafka_batch import header_of_kafka
from penstock.protocol.payload import to_kafka
from penstock.protocol.prefix_quotas import QuotaUsage
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.prefix_quotas import PrefixQuotaInfo
from penstock.storage.disk_space import DiskSpaceState, DiskSpaceStats
from penstock.v1.common_pb2 import ACKS_ALL, STORE_STATE_NEARLY_FULL, STORE_STATE_OK
from penstock.v1.record_pb2 import COMPRESSION_LZ4
from tests.node.partitions.replica import TIMEOUT_MS, Replica, reason, request
from tests.raft.metadata.metadata_world import World

USAGE = QuotaUsage("t", "stored_bytes", 100, 120)
AT_HARD_LIMIT = USAGE._replace(used=USAGE.hard_limit)
ALLOWANCE = 20_000
KEY = b"".join(sha256(b"%d" % number).digest() for number in range(100))
"""It does not compress, so four records with it use up half of the allowance."""


class Stores:
    """The leader's own store, and what the metadata says of three nodes. The third has no replica."""

    def __init__(self):
        self.state, self.stats = DiskSpaceState.OK, DiskSpaceStats(0, 50 * ALLOWANCE, 0, 0)
        self.image = World.with_nodes(3).image
        self.overdraft = QuotaOverdraft(1, self, lambda: self.image)

    def note(self, node_id, state):
        old = self.image
        self.image = replace(old, nodes={**old.nodes, node_id: replace(old.nodes[node_id], store_state=state)})
        self.overdraft.on_image(old, self.image)

    def measure(self, *usages):
        quotas = {one.prefix: PrefixQuotaInfo({one.key: one.limit}, {one.key: one.used}) for one in usages}
        old, self.image = self.image, replace(self.image, prefix_quotas=quotas)
        self.overdraft.on_image(old, self.image)


def reach(replica, *, is_compacted=False, usage=USAGE, topic="t", stores=None):
    quota = ReachedQuota(usage, is_compacted, topic, (stores or Stores()).overdraft)
    replica.reached_quotas = {replica.key.topic_id: quota}
    return replica


def request_of(records, is_kafka=False):
    built = build(records, COMPRESSION_LZ4)
    header, payload = header_of(built), built.SerializeToString()
    if is_kafka:
        payload = to_kafka(payload, len(records) - 1).run()
        header = header_of_kafka(payload)
    return AppendRequest(header, payload, ACKS_ALL, 1_000, TIMEOUT_MS)


def answer(replica, request):
    answers = replica.send(request)
    replica.replicate()
    return answers


def batch(sequence):
    return request(ProducerStamp(7, 0, sequence), transactional=False)


def test_a_producer_is_told_why_for_each_new_batch_and_goes_on_in_order():
    replica = Replica()
    replica.send(batch(0))
    replica.replicate()
    (duplicate,), *refused = [reach(replica).send(batch(sequence)) for sequence in range(3)]
    assert duplicate.duplicate
    for (error,) in refused:
        assert (error.reason, error.message) == (Reason.STORE_FULL, f"partition 0 of 't': {USAGE.refusal()}")
        assert error.metadata == {"quota": "stored_bytes", "prefix": "t", "limit": "100", "used": "120"}
    replica.reached_quotas = {}
    assert reason(replica.send(batch(2))) is Reason.OUT_OF_ORDER_SEQUENCE
    answers = [replica.send(batch(sequence)) for sequence in (1, 2)]
    replica.replicate()
    assert [one.base_offset for (one,) in answers] == [1, 2]


def test_a_fenced_producer_is_told_that():
    replica = reach(Replica())
    replica.partition.fence_producer(7, 1)
    assert reason(replica.send(batch(0))) is Reason.PRODUCER_FENCED


@pytest.mark.parametrize("is_kafka", [False, True])
@pytest.mark.parametrize(
    ("is_compacted", "values", "refusal"),
    [
        (True, [None, None], None),
        (True, [None, b""], Reason.STORE_FULL),
        (True, [b"v", None], Reason.STORE_FULL),
        (False, [None, None], Reason.STORE_FULL),
    ],
)
def test_a_compacted_topic_takes_batches_of_tombstones_alone(is_kafka, is_compacted, values, refusal):
    records = [NewRecord(b"k", value, 0) for value in values]
    for usage in (USAGE, USAGE._replace(used=2**30)):
        replica = reach(Replica(), is_compacted=is_compacted, usage=usage)
        assert reason(answer(replica, request_of(records, is_kafka))) is refusal


@pytest.mark.parametrize("is_kafka", [False, True])
@pytest.mark.parametrize(
    ("header", "refusal"),
    [
        ("penstock.dead-letter.topic", None),
        ("kafka_dlt-original-topic", None),
        ("__connect.errors.topic", None),
        ("__streams.errors.topic", None),
        ("traceparent", Reason.STORE_FULL),
    ],
)
def test_dead_letters_are_known_by_their_headers(is_kafka, header, refusal):
    letter = request_of([NewRecord(b"k", b"v" * 1_000, 0, [(header, b"orders")])], is_kafka)
    assert reason(answer(reach(Replica()), letter)) is refusal


def kombu_message(**headers):
    return messages.encode({"body": "", "headers": headers, "properties": {"delivery_info": {"exchange": ""}}})


@pytest.mark.parametrize("is_kafka", [False, True])
@pytest.mark.parametrize(
    ("topic", "key", "value"),
    [
        ("t.replies", None, kombu_message()),
        ("t.broadcast.news", None, kombu_message()),
        ("t.tasks.mail", b"id", kombu_message(retries=1)),
        ("t.delayed-high2.mail", b"id", kombu_message(parent_id="id")),
        ("t.bindings", b'["", "direct", "mail", "mail"]', b"bound"),
        ("t.revocations", None, Revocation(1, "celery.pidbox", [], ["id"]).encode()),
    ],
)
def test_only_celerys_own_records_pass_in_topics_with_its_names(is_kafka, topic, key, value):
    own = request_of([NewRecord(key, value, 0)], is_kafka)
    ordinary = request_of([NewRecord(b"7", b'{"parent_id": "6", "retries": 2, "text": "outbound"}', 0)], is_kafka)
    replica = reach(Replica(), topic=topic)
    assert [reason(answer(replica, one)) for one in (own, ordinary)] == [None, Reason.STORE_FULL]
    assert reason(answer(reach(replica, topic="t.comments"), own)) is Reason.STORE_FULL


TOMBSTONE = request_of([NewRecord(KEY, None, 0)])
GROUPS_LETTER = request_of([NewRecord(KEY, b"v", 0, [("penstock.dead-letter.topic", b"orders")])])
QUEUES_LETTER = DeadLetterAppend(*request_of([NewRecord(KEY, b"v", 0)]))
FREEING_LETTER = FreeingLetterAppend(*QUEUES_LETTER)
REPLY = request_of([NewRecord(KEY, kombu_message(), 0)])
each_backlog_write = pytest.mark.parametrize(
    "write", [TOMBSTONE, GROUPS_LETTER, QUEUES_LETTER, REPLY], ids=["tombstone", "group", "queue", "celery"]
)


def taken(stores, write, usage=USAGE):
    """Return how many of ten such writes are taken, and the last refusal."""
    replica = reach(Replica(), is_compacted=True, usage=usage, topic="t.replies", stores=stores)
    answers = [answer(replica, write) for _ in range(10)]
    refusals = [one[0].message for one in answers if reason(one) is Reason.STORE_FULL]
    return len(answers) - len(refusals), refusals[-1] if refusals else ""


@each_backlog_write
@pytest.mark.parametrize(("limit", "hard_limit"), [(0, 2**30), (100, 100 + 2**30), (10**10, 2 * 10**10)])
def test_from_the_hard_limit_on_only_a_few_writes_work_off_the_backlog(write, limit, hard_limit):
    below, at = (USAGE._replace(limit=limit, used=used) for used in (hard_limit - 1, hard_limit))
    assert taken(Stores(), write, below) == (10, "")
    count, refusal = taken(Stores(), write, at)
    assert count in {3, 4}
    assert f"beyond its hard limit of {hard_limit}, so even dead letters, tombstones and" in refusal


@each_backlog_write
@pytest.mark.parametrize("node_id", [1, 2])
def test_writes_beyond_a_quota_leave_the_last_space_of_any_replica(write, node_id):
    stores = Stores()
    stores.note(3, STORE_STATE_NEARLY_FULL)
    assert taken(stores, write) == (10, "")
    if node_id == 1:
        stores.state = DiskSpaceState.NEARLY_FULL
    else:
        stores.note(node_id, STORE_STATE_NEARLY_FULL)
    count, refusal = taken(stores, write)
    assert count in {3, 4}
    assert f"the store of broker {node_id} is nearly full" in refusal


def test_a_team_gets_more_as_far_as_it_deletes_or_when_a_store_has_room_again():
    stores, start = Stores(), 2 * USAGE.hard_limit
    usages = [USAGE._replace(used=start + more) for more in (0, 0, 50_000, 80_000, 70_000, 55_000, 20_000, 50_000)]
    assert [taken(stores, TOMBSTONE, usage)[0] for usage in usages] == [3, 0, 3, 0, 0, 2, 3, 0]
    stores.note(2, STORE_STATE_NEARLY_FULL)
    assert taken(stores, TOMBSTONE, usages[-1])[0] == 0
    stores.note(2, STORE_STATE_OK)
    assert taken(stores, TOMBSTONE, usages[-1])[0] == 3


def test_a_flood_of_tombstones_keeps_out_neither_dead_letters_of_queues_nor_other_teams():
    stores = Stores()
    writes = [(TOMBSTONE, AT_HARD_LIMIT), (QUEUES_LETTER, AT_HARD_LIMIT), (REPLY, AT_HARD_LIMIT._replace(prefix="u"))]
    assert [taken(stores, *one)[0] for one in writes] == [3, 2, 1]


LARGE_LETTER = DeadLetterAppend(*request_of([NewRecord(None, Random(0).randbytes(2 * ALLOWANCE), 0)]))


def test_one_teams_large_letter_keeps_out_only_the_large_letters_of_others_until_it_has_made_room():
    stores = Stores()
    other, third = (AT_HARD_LIMIT._replace(prefix=prefix) for prefix in "uv")
    stores.measure(AT_HARD_LIMIT, other, third)
    writes = [(LARGE_LETTER, AT_HARD_LIMIT), (LARGE_LETTER, third), (QUEUES_LETTER, other)]
    assert [taken(stores, *one)[0] for one in writes] == [1, 0, 1]
    stores.measure(AT_HARD_LIMIT._replace(used=AT_HARD_LIMIT.used + 1), other, third)
    assert taken(stores, LARGE_LETTER, third)[0] == 1


def test_letters_that_free_records_pass_their_teams_share_but_not_the_whole():
    stores = Stores()
    writes = (QUEUES_LETTER, FREEING_LETTER, FREEING_LETTER)
    assert [taken(stores, write, AT_HARD_LIMIT)[0] for write in writes] == [3, 3, 0]


def test_batches_that_are_not_appended_use_no_allowance():
    stores = Stores()
    replica = reach(Replica(), is_compacted=True, usage=AT_HARD_LIMIT, stores=stores)
    for _ in range(10):
        assert reason(answer(replica, TOMBSTONE._replace(expected_offset=5))) is Reason.EXPECTED_OFFSET_MISMATCH
    assert taken(stores, TOMBSTONE, AT_HARD_LIMIT)[0] == 3


def test_rule_36_an_abort_always_ends_but_gets_no_marker_without_records_where_room_is_scarce():
    replica = Replica()
    replica.send(request(ProducerStamp(7, 0, 0)))
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    reach(replica, usage=AT_HARD_LIMIT)
    empty = [replica.end(TransactionKey(8, epoch), committed=False) for epoch in range(200)]
    ended = replica.end(TransactionKey(7, 0), committed=False)
    replica.replicate()
    assert (empty, ended, replica.markers()) == ([[None]] * 200, [None], [(1, False)])


def test_a_late_batch_of_an_abort_without_a_marker_is_aborted_too():
    replica = reach(Replica(), usage=AT_HARD_LIMIT)
    ended = replica.end(TransactionKey(7, 0), committed=False)
    replica.replicate()
    assert (ended, replica.markers()) == ([None], [])
    replica.reached_quotas = {}
    replica.send(request(ProducerStamp(7, 0, 0)))
    assert replica.end(TransactionKey(7, 1))[0].reason is Reason.TRANSACTION_ENDING
    replica.tell(TransactionRegistrationStatus.ABORTED)
    replica.replicate()
    assert replica.markers() == [(1, False)]


@pytest.mark.parametrize(("queue", "prefix"), [("mailing", "t."), ("t.q", "t."), ("u.q", None), ("v.q", "v.")])
def test_a_default_dead_letter_topic_without_a_quota_of_its_own_stops_with_its_origin(queue, prefix):
    stores, world = Stores(), World.with_nodes(3)
    world.create(name := f"{queue}.__dead__.t.mails", (1, 2, 3))
    stores.image = world.image
    stores.measure(USAGE._replace(prefix="t."), USAGE._replace(prefix="u.", used=0), USAGE._replace(prefix="v."))
    quota = stored_bytes.reached_quotas(stores.image, stores.overdraft).get(world.topic(name).topic_id)
    assert (quota and quota.usage.prefix) == prefix


def test_a_refused_batch_is_read_once(monkeypatch):
    monkeypatch.setattr(stored_bytes, "works_off_backlog", reads := Mock(wraps=stored_bytes.works_off_backlog))
    replica = reach(Replica())
    assert [reason(replica.send(batch(sequence))) for sequence in (0, 1, 0, 1)] == [Reason.STORE_FULL] * 4
    assert reads.call_count == 2


def test_dead_letters_and_markers_are_appended():
    replica = Replica()
    replica.send(request(ProducerStamp(7, 0, 0)))
    replica.tell(TransactionRegistrationStatus.REGISTERED)
    replica.replicate()
    letters, ended = reach(replica).send(DeadLetterAppend(*request())), replica.end(TransactionKey(7, 0))
    replica.replicate()
    assert (reason(letters), ended, replica.markers()) == (None, [None], [(2, True)])
