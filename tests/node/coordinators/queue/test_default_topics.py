"""The dead-letter topics of a queue that names none: their names, their rights, and what a letter gives back."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.node.coordinators.group.membership.subscription import SubscribableTopics
from penstock.node.coordinators.queue.contents import OVERHEAD_BYTES, JobContent
from penstock.node.coordinators.queue.letters import DyingJob, LetterOrigin, content_in, letter_of
from penstock.node.coordinators.queue.messages import GIVE_UP
from penstock.node.guard.access.decisions import RequiredPermission, allows
from penstock.protocol.dead_letter_rules import dead_letter_topic_of, is_default_of, origin_topic
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import topic_name_problem
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import AclInfo
from penstock.v1.access_service_pb2 import (
    OPERATION_ALL,
    OPERATION_DELETE,
    OPERATION_READ,
    OPERATION_WRITE,
    RESOURCE_TYPE_TOPIC,
)
from tests.node.coordinators.queue.stand import MAILS, Stand, topic

DEFAULT, DEFAULT_ID = "mailing.__dead__.mails", b"l" * 16
QUEUES = st.text(min_size=1, max_size=20) | st.sampled_from(["q" * 249, "q" * 248 + "r", "a.__dead__", "a.__dead__.b"])
TOPICS = st.sampled_from(["mails", "t" * 200, "t" * 249, "t" * 248 + "u", DEFAULT])


@given(st.lists(st.tuples(QUEUES, TOPICS), min_size=2, max_size=2, unique=True))
def test_each_queue_and_topic_have_a_valid_name_of_their_own(pairs):
    names = [dead_letter_topic_of(queue, None, origin) for queue, origin in pairs]
    assert names[0] != names[1]
    for (queue, origin), name in zip(pairs, names, strict=True):
        assert topic_name_problem(name) is None
        assert is_default_of(queue, name)
        assert origin_topic(name) == origin or len(origin) > 230


def acl(name, *, denies=False):
    prefix = name.removesuffix("*")
    return AclInfo(RESOURCE_TYPE_TOPIC, prefix or "*", "" != prefix != name, "User:ada", "*", OPERATION_ALL, denies)


@pytest.mark.parametrize(
    ("acls", "has_records", "may_delete"),
    [
        ([acl("mail*")], True, True),
        ([acl("*")], True, True),
        ([acl("*"), acl("mails", denies=True)], False, True),
        ([acl("mailing*")], False, True),
        ([acl("mails")], False, False),
    ],
)
def test_letters_are_no_way_around_the_rights_on_their_topic(acls, has_records, may_delete):
    operations = OPERATION_READ, OPERATION_WRITE, OPERATION_DELETE
    allowed = [allows(acls, RequiredPermission(one, RESOURCE_TYPE_TOPIC, DEFAULT)) for one in operations]
    assert allowed == [has_records, has_records, may_delete]


def test_no_pattern_brings_a_group_a_record_again_as_a_letter():
    catalog = SubscribableTopics.of([topic(MAILS, "mails"), topic(DEFAULT_ID, DEFAULT)])
    assert catalog.matching("mail.*") == {MAILS}


def with_default_topic(stand):
    topics, topic_ids = {DEFAULT_ID: topic(DEFAULT_ID, DEFAULT)}, {DEFAULT: DEFAULT_ID}
    image = stand.image
    stand.image = replace(image, topics={**image.topics, **topics}, topic_ids={**image.topic_ids, **topic_ids})


def test_a_job_stays_open_until_its_topic_is_created_and_has_its_letter():
    stand = Stand(1)
    stand.settle(stand.take(), GIVE_UP)
    stand.core.on_letter_batch(stand.letter_batches[-1], PenstockError(Reason.NOT_ENOUGH_REPLICAS, ""))
    stand.wait(1)
    stand.wait(1_000)
    with_default_topic(stand)
    stand.core.on_letter_batch(stand.letter_batches[-1], None)
    stand.run()
    assert [order.is_addressed for order in stand.letter_batches] == [False, False, True]
    assert (stand.letter_batches[-1].letter_batch.target_id, [*stand.partition.entries]) == (DEFAULT_ID, [0])
    stand.core.on_letter_batch(stand.letter_batches[-1], None)
    stand.run()
    assert not stand.partition.entries


def test_letters_that_a_named_topic_refuses_go_to_the_default_one_when_the_name_is_removed():
    stand = Stand(1, dead_letter_topic="dead")
    with_default_topic(stand)
    stand.settle(stand.take(), GIVE_UP)
    stand.core.on_letter_batch(stand.letter_batches[-1], PenstockError(Reason.ACCESS_DENIED, ""))
    stand.alter(dead_letter_topic="")
    stand.wait(1)
    stand.wait(1_000)
    assert stand.letter_batches[-1].letter_batch.target_id == DEFAULT_ID


def test_a_queue_takes_no_jobs_from_its_own_letters():
    stand = Stand(1)
    with_default_topic(stand)
    with pytest.raises(PenstockError, match="its own dead-letter topic"):
        stand.operate(lambda queue: queue.meet(stand.image.topics[DEFAULT_ID]))


def content_of(offset, time_ms, key, value, headers):
    parts = [key, value, *(part for name, content in headers for part in (name, content))]
    size = OVERHEAD_BYTES * (1 + len(headers)) + sum(len(part or b"") for part in parts)
    return JobContent(offset, time_ms, key, value, headers, 0, size, 0)


def letter_with(content):
    letter = letter_of(LetterOrigin("mailing", "mails", b"source", 2), DyingJob(7, 5, "no such address", content))
    key, value = (getattr(letter, name) if letter.HasField(name) else None for name in ("key", "value"))
    headers = [(one.key, one.value if one.HasField("value") else None) for one in letter.headers]
    return content_of(0, 99, key, value, headers)


BYTES = st.none() | st.binary(max_size=3)
NAMES = st.sampled_from(["trace", "penstock.dead-letter.topic", "penstock.dead-letter.timestamp-ms"])


@given(st.integers(0, 2**42), BYTES, BYTES, st.lists(st.tuples(NAMES, BYTES), max_size=3))
def test_a_letter_gives_its_record_back_as_it_was(time_ms, key, value, headers):
    record = content_of(7, time_ms, key, value, headers)
    assert content_in(letter_with(record), 2, 7) == record
    assert content_in(letter_with(record), 2, 8) is None


def test_a_letter_whose_record_was_gone_makes_no_empty_job():
    assert content_in(letter_with(None), 2, 7) is None
