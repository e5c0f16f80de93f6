"""Which requests give a topic a lineage, and what a lineage says."""

import pytest

from penstock.protocol.lineage import MAX_ANCESTORS, NO_LINEAGE, LineageGap, TopicLineage
from penstock.protocol.mirror_setting import MirrorOrigin, MirrorSetting
from penstock.raft.metadata.topic_config import InvalidConfigError, altered, initial
from penstock.v1.topic_service_pb2 import TopicConfig

A, B = b"a" * 16, b"b" * 16
OF_A = f"{A.hex()}:5,9"
FILLED = {"restoring": "backup", "mirror": str(MirrorSetting(MirrorOrigin("east", "t", B)))}


def test_a_copy_shares_no_more_with_an_ancestor_than_it_has_taken_over():
    assert str(TopicLineage.parse(OF_A).continued(B, [7, 3, 4])) == f"{A.hex()}:5,3,0 {B.hex()}:7,3,4"
    assert NO_LINEAGE.continued(b"", [1]) == NO_LINEAGE


def test_gaps_are_inherited_below_the_ends_and_damage_is_joined():
    copy = TopicLineage.parse(f"{A.hex()}:9/d1+1,9/t6+3").continued(B, [12, 6])
    copy = copy.lacking({0: [LineageGap(10, 12), LineageGap(4, 5, is_damage=True)]})
    assert str(copy) == f"{A.hex()}:9/d1+4,6 {B.hex()}:12/d4+1/t10+2,6"
    assert TopicLineage.parse(str(copy)) == copy


@pytest.mark.parametrize(("ends", "kept"), [([1], MAX_ANCESTORS), ([10**17] * 10_000, 1)])
def test_the_oldest_ancestors_give_way(ends, kept):
    ids, lineage = [bytes([number]) * 16 for number in range(kept + 1)], NO_LINEAGE
    for topic_id in ids:
        lineage = lineage.continued(topic_id, ends)
    assert [one.topic_id for one in TopicLineage.parse(str(lineage)).ancestors] == ids[1:]


@pytest.mark.parametrize("setting", FILLED)
def test_the_request_that_opens_a_topic_fixes_its_lineage(setting):
    config = initial(TopicConfig(lineage=OF_A, **{setting: FILLED[setting]}), 1)
    config = altered(config, TopicConfig(retention_bytes=1), [], 1)
    assert config.whole_lineage == OF_A + f" {B.hex()}:*" * (setting == "mirror")
    assert altered(config, TopicConfig(), [setting], 1).whole_lineage == ""
    opened = altered(config, TopicConfig(lineage=OF_A), [setting], 1)
    assert altered(opened, TopicConfig(lineage=""), [], 1).whole_lineage == OF_A
    assert not opened.to_proto().HasField("lineage")


def test_a_topic_that_begins_empty_continues_none():
    assert initial(TopicConfig(lineage=OF_A), 1).whole_lineage == ""


@pytest.mark.parametrize("text", ["x", f"{A.hex()}:", f"{A.hex()}:-1", f"{A.hex()}:*", " ".join([OF_A] * 17)])
def test_an_invalid_lineage_is_refused(text):
    with pytest.raises(InvalidConfigError, match="lineage"):
        initial(TopicConfig(lineage=text, restoring="backup"), 1)
