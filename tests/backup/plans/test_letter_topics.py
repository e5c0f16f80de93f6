"""Default dead-letter topics go with their origins."""

import pytest

from penstock.backup.plans.backup_plan import chosen
from penstock.backup.plans.letter_topics import new_name
from penstock.mirror.source import SourceTopic
from penstock.mirror.topics import TopicSelection, config_of
from penstock.protocol.dead_letter_rules import dead_letter_topic_of
from penstock.v1.topic_service_pb2 import TopicConfig

LETTERS, OTHERS, LONG = "mailing.__dead__.mails", "mailing.__dead__.secrets", "t" * 249
NAMES = ["mails", LETTERS, "secrets", OTHERS]


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("mails", ["mails", LETTERS]),
        ("mail*", ["mails", LETTERS]),
        (LETTERS, [LETTERS]),
        ("*.__dead__.*", [LETTERS, OTHERS]),
    ],
)
def test_a_pattern_chooses_and_excludes_letters_by_their_origin(pattern, expected):
    assert chosen(NAMES, [pattern]) == expected
    assert [*filter(TopicSelection([pattern]).wants, NAMES)] == expected
    assert [name for name in NAMES if not TopicSelection(excluded=[pattern]).wants(name)] == expected


@pytest.mark.parametrize("queue", ["mailing", "a queue: odd"])
@pytest.mark.parametrize(("old", "new"), [("mails", "post"), (LONG, "post")], ids=["short", "long"])
def test_a_renamed_topic_has_its_letters_where_its_queue_looks(queue, old, new):
    queue = "q" if old == LONG else queue  # beside a long topic, no more of the queue's name fits
    letters = dead_letter_topic_of(queue, None, old)
    assert chosen([letters], [old]) == [letters]
    assert new_name(letters, {old: new}) == dead_letter_topic_of(queue, None, new)
    assert new_name(letters, {"other": new}) is None


def test_a_mirror_leaves_out_the_letters_of_a_topic_whose_name_another_takes():
    selection = TopicSelection(renames={"mails": "secrets"})
    assert (selection.wants(LETTERS), selection.name_here(LETTERS), selection.wants(OTHERS)) == (True, OTHERS, False)


def test_the_operators_retention_is_not_for_the_letters():
    selection = TopicSelection(config={"retention_ms": 1000})
    configs = (config_of(SourceTopic(name, b"", 1, 1, TopicConfig()), selection, 1) for name in NAMES[:2])
    assert [one.HasField("retention_time") for one in configs] == [True, False]
