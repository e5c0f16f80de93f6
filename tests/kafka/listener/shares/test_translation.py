"""Acknowledgements, batches and settings between Kafka's forms and those of queues."""

import pytest
from aiokafka.record.memory_records import MemoryRecords

from penstock.node.coordinators.queue.messages import (
    AGAIN,
    DONE,
    EXTEND,
    GIVE_UP,
    GONE,
    LOST,
    UNTOUCHED,
    Job,
    Settlement,
    WorkerResponse,
)
from penstock.node.kafka.errors import ErrorCode
from penstock.node.kafka.shares.acknowledgements import actions_of, refusals_of
from penstock.node.kafka.shares.batches import acquired_ranges, record_batches
from penstock.node.kafka.shares.settings import (
    DELIVERIES,
    ISOLATION,
    LEASE,
    SHARE_DEFAULTS,
    START,
    changed,
    values_of,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.held_keys import holds_keys
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long

PLACE = (b"t" * 16, 0)


def test_a_range_has_one_type_or_one_for_each_offset():
    found = actions_of(PLACE, [(0, 1, [1]), (5, 8, [0, 2, 3, 4])], 6)
    expected = {0: DONE, 1: DONE, 5: UNTOUCHED, 6: AGAIN, 7: GIVE_UP, 8: EXTEND}
    assert found == [((*PLACE, offset), action) for offset, action in expected.items()]


@pytest.mark.parametrize(
    ("ranges", "text"),
    [
        ([(3, 2, [1])], "do not ascend"),
        ([(-1, 2, [1])], "do not ascend"),
        ([(0, 2, [1]), (2, 3, [1])], "do not ascend"),
        ([(0, 2, [1, 1])], "have 2 types"),
        ([(0, 0, [])], "have 0 types"),
        ([(0, 0, [5])], "5 is no type"),
        ([(0, 2**63 - 1, [1])], "more than 10000"),
    ],
)
def test_malformed_acknowledgements_are_refused(ranges, text):
    with pytest.raises(PenstockError, match=text):
        actions_of(PLACE, ranges, 100)


def test_only_a_repetition_may_have_settled_a_job_by_itself():
    def code(action, result, is_repeated):
        response = WorkerResponse([result], is_repeated=is_repeated)
        return refusals_of([Settlement(*PLACE, 3, b"", action)], response).get(PLACE, [ErrorCode.NONE])[0]

    actions, invalid = (DONE, AGAIN, GIVE_UP, EXTEND), ErrorCode.INVALID_RECORD_STATE
    assert {code(action, result, is_repeated=False) for action in actions for result in (GONE, LOST)} == {invalid}
    assert [code(action, GONE, is_repeated=True) for action in actions] == [0, 0, 0, invalid]
    unknown = ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert [code(action, LOST, is_repeated=True) for action in actions] == [invalid, 0, unknown, invalid]
    assert code(UNTOUCHED, LOST, is_repeated=False) == 0


JOBS = [
    Job(*PLACE, 3, 1, 5_000, None, b"", (), 0, 0),
    Job(*PLACE, 4, 1, 4_000, b"", None, [("ü", None), ("h", b"v")], 0, 0),
    Job(*PLACE, 5, 2, -1, b"k", b"v" * 70_000, (), 0, 0),
    Job(*PLACE, 900_000, 2, 5_000, None, b"gap", (), 0, 0),
    Job(*PLACE, 900_001, 2, 2**62, None, b"far in time", (), 0, 0),
    Job(*PLACE, 2**40, 2, 2**62, None, b"far in the log", (), 0, 0),
    Job(*PLACE, 2**40 + 1, 2, 2**62, None, b"next leader", (), 1, 0),
]


@pytest.mark.parametrize("append_time", [False, True])
def test_another_library_reads_the_batches(append_time):
    batches, found = MemoryRecords(b"".join(record_batches(JOBS, append_time=append_time))), []
    while batches.has_next():
        batch = batches.next_batch()
        assert batch.validate_crc()
        found += batch
    assert [(one.offset, one.key, one.value, one.headers) for one in found] == [
        (job.offset, job.key, job.value, list(job.headers)) for job in JOBS
    ]
    assert [-1 if one.timestamp is None else one.timestamp for one in found] == [job.timestamp_ms for job in JOBS]
    assert {one.timestamp_type for one in found if one.offset != 5} == {int(append_time)}


def test_ranges_have_only_leased_offsets_with_one_count():
    assert acquired_ranges(JOBS) == [(3, 4, 1), (5, 5, 2), (900_000, 900_001, 2), (2**40, 2**40 + 1, 2)]


@pytest.mark.parametrize(
    ("name", "value", "shown"),
    [
        (LEASE, "15000", "15000"),
        (DELIVERIES, " 7", "7"),
        (START, "EARLIEST", "earliest"),
        (START, "by_duration:P1DT2M3.5S", "by_duration:PT24H2M3.5S"),
        (START, "by_duration:PT0S", "by_duration:PT0S"),
        (ISOLATION, "read_committed", "read_committed"),
        ("share.session.timeout.ms", "50000", "50000"),
    ],
)
def test_a_setting_is_shown_and_can_be_deleted(name, value, shown):
    settings = changed(SHARE_DEFAULTS, [(name, value)])
    assert values_of(settings)[name] == shown
    assert changed(settings, [(name, None)]) == SHARE_DEFAULTS


def test_an_ordered_queue_holds_keys_unless_its_delivery_limit_is_set():
    named = changed(SHARE_DEFAULTS._replace(ordered=True), [(DELIVERIES, "5")])
    assert (holds_keys(named), holds_keys(changed(named, [(DELIVERIES, None)]))) == (False, True)


@pytest.mark.parametrize(
    ("name", "value", "text"),
    [
        (LEASE, "999", "not between 1000 and"),
        (LEASE, "soon", "not a number"),
        (DELIVERIES, "0", "not between 1 and"),
        (START, "by_duration:P", "such as by_duration:PT1H"),
        (START, "by_duration:P999999999999D", "not between"),
        (ISOLATION, "read_uncommitted", "only read_committed"),
        ("consumer.session.timeout.ms", "50000", "only share groups have settings"),
        ("share.long", "x" * 101, "length"),
    ],
    ids=range(8),
)
def test_a_bad_setting_is_refused_by_its_name(name, value, text):
    with pytest.raises(PenstockError, match=f"{name}: .*{text}") as caught:
        changed(SHARE_DEFAULTS, [(name, value)])
    assert caught.value.reason is Reason.INVALID_CONFIG
