"""Which of several brokers' answers counts."""

from types import SimpleNamespace

import pytest

from penstock.mirror.kafka.metadata import ClusterMetadata, PartitionLeader, TopicMetadata, merged, metadata_of
from penstock.protocol.address import Address

pytestmark = pytest.mark.long

ONE, TWO = Address("one", 1), Address("two", 2)
BOTH = {1: ONE, 2: TWO}
UNKNOWN = TopicMetadata(3)


def topic(topic_id, *leaders):
    return TopicMetadata(0, topic_id, {index: PartitionLeader(*leader) for index, leader in enumerate(leaders)})


def newest(first, second, known=None):
    answers = {ONE: ClusterMetadata(BOTH, {"t": first}), TWO: ClusterMetadata(BOTH, {"t": second})}
    return merged(answers, {} if known is None else {"t": known}).topics["t"]


def test_the_highest_epoch_of_each_partition_counts():
    found = newest(topic(b"a", (1, 4), (1, 9), (1, 0)), topic(b"a", (2, 5), (2, 8), (1, 0), (2, 0)))
    assert found == topic(b"a", (2, 5), (1, 9), (1, 0), (2, 0))
    assert newest(topic(b"a", (1, 4)), topic(b"a", (1, 4)), topic(b"a", (2, 5))) == topic(b"a", (2, 5))


def test_a_topic_is_gone_or_another_only_if_all_say_so():
    old, new = topic(b"a", (1, 4)), topic(b"b", (2, 0))
    assert newest(UNKNOWN, old, old) == newest(new, old, old) == old
    assert newest(UNKNOWN, UNKNOWN, old) == UNKNOWN
    assert newest(new, new, old) == newest(UNKNOWN, new, old) == new


def test_without_ids_an_epoch_may_go_back():
    assert newest(topic(b"", (1, 0)), topic(b"", (1, 0)), topic(b"", (2, 5))) == topic(b"", (1, 0))


def test_a_broker_that_another_does_not_list_is_not_believed():
    fresh = ClusterMetadata({2: TWO}, {"t": topic(b"b", (2, 0))})
    stale = ClusterMetadata(BOTH, {"t": topic(b"a", (1, 4)), "gone": topic(b"c", (1, 0))})
    assert merged({ONE: stale, TWO: fresh}, stale.topics) == fresh


@pytest.mark.parametrize(("rights", "is_readable"), [(None, True), (set(), True), ({3, 8}, True), ({8}, False)])
def test_a_topic_is_readable_unless_the_broker_tells_rights_without_read(rights, is_readable):
    fields = {"error_code": 0, "topic_id": None, "partitions": [], "is_internal": False}
    response = SimpleNamespace(brokers=[], topics=[SimpleNamespace(name="t", authorized_operations=rights, **fields)])
    assert metadata_of(response).topics["t"].is_readable is is_readable
