"""What `queue describe` advises when a queue is full, or its dead letters cannot be written."""

from dataclasses import fields

import pytest

from penstock.cli.queues.queue_text import problem_lines
from penstock.client import PenstockError, QueueCounts, QueueSettings, QueueSummary
from penstock.protocol.prefix_quotas import QuotaUsage
from penstock.protocol.reasons import Reason

pytestmark = pytest.mark.long
TO_DROP = "penstock queue job drop mailing TOPIC:PARTITION:OFFSET"
COUNTS = QueueCounts(**{one.name: 0 for one in fields(QueueCounts)} | {"dying": 2})


def settings_with(topic):
    usual = {"lease_ms": 30_000, "max_deliveries": 5, "ordered": False, "start": "earliest", "max_open": 100}
    return QueueSettings(**usual, start_duration_ms=None, dead_letter_topic=topic)


def advice(topic, reason, metadata=None):
    error = PenstockError(reason, "why", metadata)
    queue = QueueSummary("mailing", settings_with(topic), ("mails",), COUNTS, 0, 1, full=False, dead_letter_error=error)
    first, *others = problem_lines(queue)
    assert first == "2 dead letters cannot be written: why"
    return "\n".join(others)


@pytest.mark.parametrize(
    ("cause", "text"),
    [("max_open", "the limit is 100"), ("node_limit", "`queue_open_jobs`"), ("dead_letters", "2 dead letters not")],
)
def test_a_full_queue_has_the_cause_that_its_node_has_told(cause, text):
    queue = QueueSummary("mailing", settings_with(None), ("mails",), COUNTS, 0, 1, full=True, full_cause=cause)
    assert text in problem_lines(queue)[0]


@pytest.mark.parametrize("topic", [None, "dead"])
@pytest.mark.parametrize(
    ("metadata", "command"),
    [(None, "penstock broker list"), (QuotaUsage("m", "stored_bytes", 1, 2).details(), "penstock quota list")],
)
def test_letters_without_room_name_what_is_full_and_how_to_drop_their_jobs(topic, metadata, command):
    text = advice(topic, Reason.STORE_FULL, metadata)
    assert [part in text for part in (command, "penstock queue leases mailing --all", TO_DROP)] == [True] * 3


@pytest.mark.parametrize("topic", [None, "dead"])
def test_a_letter_that_is_too_large_is_not_said_to_come_by_itself(topic):
    text = advice(topic, Reason.RECORD_TOO_LARGE)
    assert TO_DROP in text
    assert "tried again" not in text
    assert ("penstock topic alter dead --config max_batch_bytes=N" in text) == bool(topic)


def test_a_default_topic_is_named_and_so_is_the_way_around_it():
    text = advice(None, Reason.INVALID_ARGUMENT)
    assert "mailing.__dead__.mails" in text
    assert "penstock queue alter mailing --dead-letter-topic TOPIC" in text
