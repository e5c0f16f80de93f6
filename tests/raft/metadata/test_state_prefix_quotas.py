"""The metadata refuses what would take a prefix beyond its quota, and nothing else."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.recovery.forced_metadata import forced
from penstock.protocol.prefix_quotas import MAX_PREFIXES, QuotaUsage, prefix_of
from penstock.raft.metadata.prefix_usage import usages
from penstock.raft.metadata.queues import QueueSettings, settings_record
from penstock.raft.metadata.records import config_record, decode_image, encode_image
from penstock.raft.metadata.topic_config import TopicConfig
from tests.raft.metadata.golden import limit_prefix, note_usage
from tests.raft.metadata.group_world import alter, change, make_offsets, member
from tests.raft.metadata.metadata_world import World, id16, placement
from tests.raft.metadata.schema_world import delete, register


@pytest.fixture
def world():
    made = World.with_nodes(3)
    make_offsets(made)
    return made


def put_queue(world, name, max_open=10, **fields):
    epoch = world.image.queues[name].queue_epoch if name in world.image.queues else 0
    settings = settings_record(QueueSettings(max_open=max_open))
    return world.do(alter_queue=pb.AlterQueue(name=name, queue_epoch=epoch, settings=settings, **fields))


def delete_subject(world, name):
    delete(world, name, 1)
    return delete(world, name, 1, permanent=True)


MAKE_AND_DELETE = {
    "partitions": (World.create, lambda w, name: w.do(delete_topic=pb.DeleteTopic(topic_id=w.topic(name).topic_id))),
    "groups": (
        lambda w, name: alter(w, change(w, group_id=name)),
        lambda w, name: alter(w, change(w, group_id=name, delete=True)),
    ),
    "queues": (put_queue, lambda w, name: put_queue(w, name, delete=True)),
    "schema_versions": (lambda w, name: register(w, name, "same"), delete_subject),
}


@pytest.mark.parametrize("key", MAKE_AND_DELETE)
def test_only_the_prefix_stops_growing_and_it_can_shrink(world, key):
    make, remove = MAKE_AND_DELETE[key]
    assert not make(world, "ads.0").refusal  # what is there counts at once
    limit_prefix(world, "ads.", **{key: 2})
    assert not make(world, "ads.1").refusal
    refused = make(world, "ads.2")
    assert refused.refusal == pb.REFUSAL_LIMIT
    assert f"the prefix 'ads.' uses 2 of its quota {key}=2" in refused.detail
    assert [make(world, name).refusal for name in ("ads", "ads-1", "shop.ads.")] == [0, 0, 0]
    assert usages(world.image) == [QuotaUsage("ads.", key, 2, 2)]
    assert not remove(world, "ads.0").refusal
    assert not make(world, "ads.2").refusal


def test_added_partitions_count(world):
    def add(count):
        topic = world.topic("ads.t")
        placed = [placement((1, 2, 3))] * count
        added = pb.AddPartitions(topic_id=topic.topic_id, present_partitions=len(topic.partitions), partitions=placed)
        return world.do(add_partitions=added)

    world.create("ads.t")
    limit_prefix(world, "ads.", partitions=3)
    assert "uses 1 of its quota partitions=3, and this needs 3 more" in add(3).detail
    assert not add(2).refusal


def test_restored_topics_count_but_are_not_refused_and_internal_ones_do_neither(world):
    limit_prefix(world, "_", partitions=0)
    config = config_record(TopicConfig(restoring="backup"))
    restored = pb.CreateTopic(topic_id=id16("r"), name="_r", config=config, partitions=[placement((1, 2, 3))])
    assert not world.do(create_topic=restored).refusal
    assert not world.create("__transactions", internal=True).refusal
    assert usages(world.image) == [QuotaUsage("_", "partitions", 0, 1)]


def test_what_exists_goes_on_above_a_lowered_quota(world):
    alter(world, change(world, group_id="ads.g"))
    put_queue(world, "ads.q", 100)
    register(world, "ads.s", "one")
    limit_prefix(world, "ads.", groups=0, queues=0, open_jobs=0, schema_versions=0)
    assert not alter(world, change(world, [member("a")], group_id="ads.g", rebalance=True)).refusal
    assert not register(world, "ads.s", "one").refusal
    assert [put_queue(world, "ads.q", most).refusal for most in (100, 50, 51)] == [0, 0, pb.REFUSAL_LIMIT]


def test_open_jobs_are_what_the_queues_may_have(world):
    limit_prefix(world, "ads.", open_jobs=100)
    assert not put_queue(world, "ads.a", 60).refusal
    assert "uses 60 of its quota open_jobs=100, and this needs 41 more" in put_queue(world, "ads.b", 41).detail
    assert not put_queue(world, "ads.b", 40).refusal


@pytest.mark.parametrize(
    ("prefix", "put", "problem"),
    [
        ("ads", {"groups": 1}, "overlaps 'ads.'"),
        ("ads.old.", {"groups": 1}, "overlaps 'ads.'"),
        ("", {"groups": 1}, "1 to 249 characters"),
        ("shop.*", {"groups": 1}, "write 'shop.'"),
        ("shop.", {"bytes": 1}, "no quota 'bytes'; there are stored_bytes"),
        ("shop.", {"groups": 2**63}, "groups is not in"),
    ],
)
def test_a_wrong_quota_changes_nothing(world, prefix, put, problem):
    limit_prefix(world, "ads.", groups=2)
    assert problem in limit_prefix(world, prefix, **put).detail
    assert usages(world.image) == [QuotaUsage("ads.", "groups", 2, 0)]


def test_the_prefixes_are_limited_but_can_still_be_changed(world):
    for number in range(MAX_PREFIXES):
        limit_prefix(world, f"{number}.", groups=1)
    assert limit_prefix(world, "more.", groups=1).refusal == pb.REFUSAL_LIMIT
    assert not limit_prefix(world, "0.", groups=2).refusal
    assert not limit_prefix(world, "0.", "groups").refusal
    assert not limit_prefix(world, "more.", groups=1).refusal


def test_measured_usage_lasts_as_long_as_its_limit(world):
    limit_prefix(world, "ads.", stored_bytes=10, groups=1)
    assert usages(world.image)[0].used is None
    note_usage(world, ("ads.", "stored_bytes", 12), ("ads.", "groups", 5), ("ads.", "transactional_ids", 5))
    limit_prefix(world, "ads.", stored_bytes=20)
    assert usages(world.image) == [QuotaUsage("ads.", "stored_bytes", 20, 12), QuotaUsage("ads.", "groups", 1, 0)]
    assert decode_image(encode_image(world.image)) == world.image
    limit_prefix(world, "ads.", "stored_bytes")
    note_usage(world, ("ads.", "stored_bytes", 13), ("gone.", "stored_bytes", 1))
    limit_prefix(world, "ads.", stored_bytes=20)
    assert [usage.used for usage in usages(world.image)] == [None, 0]


@given(st.sets(st.text("ab.", min_size=1, max_size=3)), st.text("ab.", max_size=5))
def test_a_name_has_the_prefix_with_which_it_begins(drawn, name):
    prefixes = sorted(one for one in drawn if not any(one != other and one.startswith(other) for other in drawn))
    assert prefix_of(name, prefixes) == next((one for one in prefixes if name.startswith(one)), None)


def test_a_mirror_changes_only_its_own_copy_of_a_quota(world):
    def copy(origin, *removed, **put):
        world.do(alter_prefix_quota=pb.AlterPrefixQuota(prefix="ads.", put=put, removed=removed, mirror_origin=origin))
        assert decode_image(encode_image(world.image)) == world.image
        return [usage.limit for usage in usages(world.image)]

    assert [copy("a", groups=1), copy("a", groups=2), copy("b", groups=3), copy("a", "groups")] == [[1], [2], [2], []]
    assert [copy("a", groups=1), copy("", groups=4), copy("a", groups=5), copy("a", "groups")] == [[1], [4], [4], [4]]


def test_a_topic_that_is_being_restored_gets_no_further_partitions_beyond_the_quota(world):
    limit_prefix(world, "r", partitions=1)
    config, placed = config_record(TopicConfig(restoring="backup")), [placement((1, 2, 3))]
    world.do(create_topic=pb.CreateTopic(topic_id=id16("r"), name="r", config=config, partitions=placed))
    added = pb.AddPartitions(topic_id=id16("r"), present_partitions=1, partitions=placed)
    assert world.do(add_partitions=added).refusal == pb.REFUSAL_LIMIT


def test_a_forced_recovery_keeps_the_quotas(world):
    limit_prefix(world, "ads.", groups=2)
    recovered = forced(world.image, world.image.nodes[1], {2, 3}, (), "recovered", 0)
    assert usages(decode_image(encode_image(recovered))) == [QuotaUsage("ads.", "groups", 2, 0)]
