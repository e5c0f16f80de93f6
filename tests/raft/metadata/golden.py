"""Journals of metadata commands as clusters of each feature level have committed them, and the states that they make.

The files are never made anew: every later version must replay them to the same state. A new feature level adds files.
`python -m tests.raft.metadata.golden` writes them where they are missing.
"""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.image import TRANSACTIONS_TOPIC
from penstock.raft.metadata.queues import QueueSettings, settings_record
from penstock.raft.metadata.records import config_record, encode_image
from penstock.raft.metadata.topic_config import TopicConfig
from penstock.v1 import common_pb2 as common
from penstock.v1.backup_service_pb2 import TierLocationState, TierPointer
from tests.raft.metadata.access_world import acl, acls, user, users
from tests.raft.metadata.group_world import alter, change, elect_coordinator, make_offsets, member, part
from tests.raft.metadata.metadata_world import UUID, World, id16, placement
from tests.raft.metadata.quota_world import quota, quotas
from tests.raft.metadata.schema_world import configure, delete, register, registration

FOLDER = Path(__file__).parent / "golden"


def journal_of(level: int) -> Path:
    """The journal of a feature level."""
    return FOLDER / f"metadata_journal_{level}.bin"


def state_of(level: int) -> Path:
    """The state that it makes."""
    return FOLDER / f"metadata_state_{level}.bin"


def write_journal(path: Path, commands: list[bytes]) -> None:
    """Each command behind its length, 4 bytes big-endian."""
    path.write_bytes(b"".join(len(data).to_bytes(4, "big") + data for data in commands))


def read_journal(path: Path) -> Iterator[bytes]:
    """The commands of a journal file."""
    content = path.read_bytes()
    position = 0
    while position < len(content):
        size = int.from_bytes(content[position : position + 4], "big")
        yield content[position + 4 : position + 4 + size]
        position += 4 + size


def history_1() -> World:
    """A life with every kind of command of feature level 1, applied and refused."""
    world = World.with_nodes(4, level=1)
    world.create("t", (1, 2, 3), (2, 3, 1), (3, 1, 2), request_id="r1")
    world.create("t", topic_id="twice", request_id="r1")
    world.create("other", (4, 1), minimum=1, internal=True, unclean=True)
    world.create("gone", (1,), minimum=1)
    world.do(delete_topic=pb.DeleteTopic(topic_id=world.topic("gone").topic_id))
    _change_settings(world)
    world.do(allocate_producer_ids=pb.AllocateProducerIds(count=1000))
    world.alter_isr([1, 2])
    world.alter_isr([1], lost=[2])
    world.alter_isr([1, 2, 3])
    world.fence(1)
    world.elect(2, [2, 3])
    world.elect(1, [1, 2, 3])
    world.restart(1, "again")
    world.fence(3)
    world.fence(2)
    world.register(2, store="blank", durability=common.DURABILITY_OS)
    world.restart(2, "unclean")
    world.restart(2, "clean", clean=True)
    world.register(3)
    world.elect(3, [3])
    world.elect(None, [])
    world.do(drain_node=pb.DrainNode(node_id=4, node_epoch=world.image.nodes[4].node_epoch))
    world.do(admit_voter=pb.AdmitVoter(node_id=4, voter=False))
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=1))
    world.do(genesis=pb.Genesis(cluster_id="late", feature_level=1))
    _change_replicas(world)
    return world


def _change_settings(world: World) -> None:
    topic = world.topic()
    config = TopicConfig(
        min_insync_replicas=2,
        retention_time_ms=86_400_000,
        retention_bytes=10**9,
        max_batch_bytes=65536,
        timestamp_type=common.TIMESTAMP_TYPE_APPEND,
    )
    command = pb.AlterTopicConfig(
        topic_id=topic.topic_id, config=config_record(config), config_epoch=topic.config_epoch
    )
    world.do(alter_topic_config=command)
    world.do(alter_topic_config=command)
    more = pb.AddPartitions(topic_id=topic.topic_id, present_partitions=3, partitions=[placement((1, 3, 2))])
    world.do(add_partitions=more)


def _change_replicas(world: World) -> None:
    for replicas in ([4, 1, 2], [4, 2]):
        change = pb.ReplicasChange(
            topic_id=world.topic("other").topic_id,
            partition_epoch=world.partition("other").partition_epoch,
            replicas=replicas,
        )
        world.do(alter_replicas=pb.AlterReplicas(changes=[change]))


def history_2() -> World:
    """A cluster of level 1 that is raised, and reassignments: begun, changed, turned back, completed, refused."""
    world = World.with_nodes(4, level=1)
    world.create("t", (1, 2, 3), (2, 3, 1))
    world.do(reassign_partitions=pb.ReassignPartitions(reassignments=[world.reassignment([2, 3, 4])]))
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=2))
    world.supported_level = 2
    for node_id in (1, 2, 3, 4):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=2))
    stale = world.reassignment([2, 3])
    world.reassign([2, 3, 4])
    world.do(reassign_partitions=pb.ReassignPartitions(reassignments=[stale, world.reassignment([2, 3], index=1)]))
    world.complete()
    world.alter_isr([1, 2, 3, 4])
    world.complete(leader=1)
    world.complete(leader=2)
    world.reassign([2, 1, 4])
    world.alter_isr([1, 2, 3, 4])
    world.reassign([])
    world.complete()
    world.reassign([])
    world.reassign([1, 2])
    world.fence(4)
    return world


def history_3() -> World:
    """A cluster of level 2 that is raised; stores that are full: noted, twice, all of them, and with room again; and
    topics with the settings of compaction: set, changed, taken back.
    """
    world = World.with_nodes(4, level=2)
    world.create("t", (1, 2, 3), (2, 3, 1), (3, 4, 1))
    world.note_store(1)
    _configure(world, COMPACTED)
    world.supported_level = 3
    for node_id in (1, 2, 3, 4):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=3))
    _note_stores(world)
    _configure(world, COMPACTED)
    compacted = config_record(TopicConfig(2, cleanup_policy=common.CLEANUP_POLICY_COMPACT, max_compaction_lag_ms=1))
    command = pb.CreateTopic(
        topic_id=id16("topic-state"), name="state", config=compacted, partitions=[placement((3, 1, 2))]
    )
    world.do(create_topic=command)
    command.topic_id, command.name, command.config.min_dirty_ratio = id16("topic-bad"), "bad", float("nan")
    world.do(create_topic=command)
    _configure(world, TopicConfig(2, delete_retention_ms=0, min_dirty_ratio=0.0, timestamp_after_max_ms=0))
    _configure(world, TopicConfig(2), "state")
    return world


def _note_stores(world: World) -> None:
    world.note_store(2, common.STORE_STATE_NEARLY_FULL)
    world.note_store(1)
    world.note_store(1)
    world.note_store(1, 9)
    world.do(note_store_state=pb.NoteStoreState(node_id=2, node_epoch=1, state=common.STORE_STATE_FULL))
    world.elect(2, [2, 3])
    world.alter_isr([1, 2, 3])
    world.note_store(2)
    world.note_store(3)
    world.note_store(1, common.STORE_STATE_OK)
    world.elect(3, [3])
    world.alter_isr([1, 3])
    world.elect(1, [1])
    world.note_store(3, common.STORE_STATE_NEARLY_FULL)
    world.alter_isr([1, 3])
    world.restart(2, "again")


COMPACTED = TopicConfig(
    min_insync_replicas=1,
    cleanup_policy=common.CLEANUP_POLICY_COMPACT_AND_DELETE,
    retention_time_ms=86_400_000,
    delete_retention_ms=1000,
    min_compaction_lag_ms=2000,
    max_compaction_lag_ms=3000,
    min_dirty_ratio=0.25,
    timestamp_before_max_ms=0,
    timestamp_after_max_ms=5000,
)
"""No setting of compaction is the default."""


def _configure(world: World, config: TopicConfig, name: str = "t") -> None:
    topic = world.topic(name)
    command = pb.AlterTopicConfig(
        topic_id=topic.topic_id, config=config_record(config), config_epoch=topic.config_epoch
    )
    world.do(alter_topic_config=command)


def history_4() -> World:
    """A cluster of level 3 that is raised, and groups: made, rebalanced, handed on, emptied, deleted, refused."""
    world = World.with_nodes(4, level=3)
    world.create("t", (1, 2, 3), (2, 3, 4))
    make_offsets(world, (1, 2, 3), (2, 3, 1))
    alter_early = pb.AlterGroups(changes=[change(world)])
    world.do(alter_groups=alter_early)
    world.supported_level = 4
    for node_id in (1, 2, 3, 4):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=4))
    world.do(alter_groups=alter_early)
    _rebalance(world)
    _refuse(world)
    alter(world, change(world, group_id="other", rebalance=True))
    alter(world, change(world, group_id="other", delete=True))
    alter(world, change(world, [member("s", target=[7], pattern="t.*", topics=())], group_id="more", rebalance=True))
    alter(world, change(world, removed=["s"], group_id="more"))
    return world


def _rebalance(world: World) -> None:
    a = member("a", {0: 1, 1: 1}, [0, 1], client_id="one", host="10.0.0.1", rebalance_timeout_ms=60_000, joined_ms=5)
    alter(world, change(world, [a], rebalance=True))
    alter(world, change(world, [member("b", instance_id="i", max_poll_interval_ms=300_000, assignor=2)]))
    a = replace(a, target=frozenset([part(0)]))
    b = member("b", {}, [1], instance_id="i", max_poll_interval_ms=300_000, assignor=2)
    alter(world, change(world, [a, b], rebalance=True, assignor=2))
    alter(world, change(world, [replace(b, owned={part(1): 2})]))
    a = replace(a, owned={part(0): 1})
    alter(world, change(world, [a, replace(b, owned={part(1): 2})]))
    alter(world, change(world, [replace(b, member_id="b2", owned={part(1): 2})], ["b"], rebalance=True))


def _refuse(world: World) -> None:
    late = change(world, [member("c")])
    for leader in (2, 1):
        elect_coordinator(world, leader)
        alter(world, late)
    good, nameless = change(world, [member("c")]), change(world, group_id="")
    two_owners, twice = change(world, [member("d", {0: 3}, [0])]), change(world, generation=9)
    world.do(alter_groups=pb.AlterGroups(changes=[nameless, two_owners, twice, good, good]))
    alter(world, change(world, delete=True))


def history_5() -> World:
    """A cluster of level 4 that is raised by the topic of transactions, which is refused before that."""
    world = World.with_nodes(3, level=4)
    world.create("t", (1, 2, 3))
    _make_transactions(world)
    world.supported_level = 5
    for node_id in (1, 2, 3):
        world.register(node_id)
    _make_transactions(world)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=5))
    _make_transactions(world)
    _make_transactions(world)
    world.do(allocate_producer_ids=pb.AllocateProducerIds(count=1000))
    return world


def history_6() -> World:
    """A cluster of level 5 that is raised for the first batch of a Kafka client, when the last node supports it."""
    world = World.with_nodes(3, level=5)
    world.create("t", (1, 2, 3))
    world.supported_level = 6
    for node_id in (1, 2, 3):
        world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=6))
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=6))
    world.supported_level = 5
    world.register(3)
    return world


def history_7() -> World:
    """A cluster of level 6 that is raised for its first schema. Every kind of change, applied and refused."""
    world = World.with_nodes(3, level=6)
    register(world, "a-value", "one")
    world.supported_level = 7
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=7))
    register(world, "a-value", "one")
    late = registration(world, "a-value", "late")
    register(world, "a-value", "two", ("a-value", 1))
    world.do(register_schema=late)
    register(world, "b-value", "two", ("a-value", 1))
    register(world, "b-value", "three")
    configure(world, compatibility=7)
    configure(world, "b-value", compatibility=3, mode=3)
    imported = registration(world, "b-value", "imported")
    imported.schema_id, imported.version = 70, 7
    world.do(register_schema=imported)
    delete(world, "a-value", 1)
    delete(world, "b-value")
    delete(world, "b-value", 2, permanent=True)
    delete(world, "c-value")
    return world


def history_8() -> World:
    """A cluster of level 7 that is raised for its first user. Every kind of change, applied and refused."""
    world = World.with_nodes(3, level=7)
    users(world, user("early"))
    world.supported_level = 8
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=8))
    users(world, user("root", tokens=["first"], administrator=True), founding=True)
    users(world, user("late", administrator=True), founding=True)
    users(world, user("alice", scram=[1, 2], tokens=["a", "b"], roles=["writers", "readers"]), user("bob", scram=[1]))
    users(world, user("alice", removed_scram=[2], removed_tokens=["b"], roles=["readers"]), user("bob", delete=True))
    acls(
        world,
        [acl("User:alice", 3, "orders"), acl("User:*", 3, "open-", prefixed=True), acl("User:eve", 2, denies=True)],
    )
    acls(world, [acl("Role:readers", 8, "g", resource_type=3, host="10.0.0.1")], [acl("User:alice", 3, "orders")])
    acls(world, [acl("", 3, "nobody's")])
    quotas(world, quota(user="alice", producer_byte_rate=1e6, consumer_byte_rate=0.5), quota(ip="::1", connections=9))
    quotas(world, quota(["consumer_byte_rate"], user="alice"), quota(user="", client_id="c", request_percentage=50))
    quotas(world, quota(connections=1))
    _remove_node(world)
    return world


def _remove_node(world: World) -> None:
    """A node comes, leaves and is forgotten; before that, it is refused."""
    world.register(4)
    epoch = world.image.nodes[4].node_epoch
    world.do(admit_voter=pb.AdmitVoter(node_id=4, voter=False))
    world.do(remove_node=pb.RemoveNode(node_id=4, node_epoch=epoch))
    world.fence(4)
    world.do(remove_node=pb.RemoveNode(node_id=4, node_epoch=epoch))


def history_9() -> World:
    """A cluster of level 8 that is raised for the first topic that is restored from a backup."""
    world = World.with_nodes(3, level=8)
    world.create("t", (1, 2, 3), (2, 3, 1))
    restoring = TopicConfig(2, restoring="2026-12-20")
    _configure(world, restoring)
    world.supported_level = 9
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=9))
    _configure(world, restoring)
    command = pb.CreateTopic(
        topic_id=id16("topic-old"), name="old", config=config_record(restoring), partitions=[placement((3, 1, 2))]
    )
    world.do(create_topic=command)
    _configure(world, TopicConfig(2))
    return world


def history_10() -> World:
    """A cluster of level 9 that is raised to change its voters: one at a time, refused, turned back, complete."""
    world = World.with_nodes(4, level=9)
    world.do(admit_voter=pb.AdmitVoter(node_id=4, voter=False))
    world.do(change_voters=pb.ChangeVoters(node_id=4, voter=True))
    world.supported_level = 10
    for node_id in (1, 2, 3, 4):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=10))
    world.do(admit_voter=pb.AdmitVoter(node_id=4, voter=False))
    world.do(change_voters=pb.ChangeVoters(node_id=4, voter=True))
    world.do(change_voters=pb.ChangeVoters(node_id=1))
    world.do(change_voters=pb.ChangeVoters(node_id=4))
    world.do(admit_voter=pb.AdmitVoter(node_id=4, voter=False))
    world.do(change_voters=pb.ChangeVoters(node_id=4, voter=True))
    world.do(admit_voter=pb.AdmitVoter(node_id=4, voter=True, journal_id=id16("journal-4")))
    world.fence(2)
    world.do(change_voters=pb.ChangeVoters(node_id=2))
    return world


def history_11() -> World:
    """A cluster of level 10 that gets a UUID: too early, malformed, for good, and once more."""
    world = World.with_nodes(3, level=10)
    world.do(identify_cluster=pb.IdentifyCluster(cluster_uuid="upgraded:early"))
    world.supported_level = 11
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=11))
    for cluster_uuid in (UUID, "upgraded:", f"upgraded:{UUID}", "upgraded:late"):
        world.do(identify_cluster=pb.IdentifyCluster(cluster_uuid=cluster_uuid))
    return world


def history_12() -> World:
    """A topic that is never cleaned up: too early, and then for good."""
    world = World.with_nodes(3, level=11)
    config = config_record(TopicConfig(cleanup_policy=common.CLEANUP_POLICY_NONE, retention_time_ms=1000))
    created = pb.CreateTopic(topic_id=id16("kept"), name="kept", config=config, partitions=[placement((1, 2, 3))])
    world.do(create_topic=created)
    world.supported_level = 12
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=12))
    world.do(create_topic=created)
    return world


def history_13() -> World:
    """Queues: too early; created, repeated, altered, deleted; and names that groups have, or want."""
    world = World.with_nodes(3, level=12)
    settings = settings_record(QueueSettings(dead_letter_topic="dead", dead_letter_user="ann", kept=(("a", "b"),)))
    world.do(alter_queue=pb.AlterQueue(name="early", settings=settings))
    world.supported_level = 13
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=13))
    make_offsets(world)
    alter(world, change(world, group_id="group"))
    for name in ("mailing", "mailing", "gone", "group", ""):
        world.do(alter_queue=pb.AlterQueue(name=name, settings=settings))
    alter(world, change(world, group_id="mailing"))
    for altered in (QueueSettings(ordered=True), QueueSettings(lease_ms=1), QueueSettings(max_deliveries=2)):
        epoch = world.image.queues["mailing"].queue_epoch
        world.do(alter_queue=pb.AlterQueue(name="mailing", queue_epoch=epoch, settings=settings_record(altered)))
    world.do(alter_queue=pb.AlterQueue(name="gone", queue_epoch=world.image.queues["gone"].queue_epoch, delete=True))
    world.do(alter_queue=pb.AlterQueue(name="ordered", settings=settings_record(QueueSettings(ordered=True))))
    world.do(alter_queue=pb.AlterQueue(name="with-letters", settings=settings))
    return world


def history_14() -> World:
    """A mirrored topic: too early; created, taken, with partitions planned before and after that, and promoted."""
    world = World.with_nodes(3, level=13)
    mirror = "state=copying&cluster=east&topic=t&topic_id=&token="
    config = config_record(TopicConfig(2, mirror=f"{mirror}first"))
    created = pb.CreateTopic(topic_id=id16("topic-t"), name="t", config=config, partitions=[placement((1, 2, 3))])
    world.do(create_topic=created)
    world.supported_level = 14
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=14))
    world.do(create_topic=created)
    former = world.topic("t").config_epoch
    _configure(world, TopicConfig(2, mirror=f"{mirror}second"))
    for epoch, replicas in ((former, (2, 3, 1)), (world.topic("t").config_epoch, (3, 1, 2))):
        added = pb.AddPartitions(
            topic_id=created.topic_id, present_partitions=1, partitions=[placement(replicas)], config_epoch=epoch
        )
        world.apply(encode(pb.MetadataCommand(add_partitions=added, feature_level=14)))
    _configure(world, TopicConfig(2))
    created.topic_id, created.name = id16("topic-kept"), "kept"
    world.do(create_topic=created)
    return world


def history_15() -> World:
    """A topic whose finished records are deleted: too early; created, and changed."""
    world = World.with_nodes(3, level=14)
    config = config_record(TopicConfig(2, finished_retention_ms=60_000))
    created = pb.CreateTopic(topic_id=id16("topic-t"), name="t", config=config, partitions=[placement((1, 2, 3))])
    world.do(create_topic=created)
    world.supported_level = 15
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=15))
    world.do(create_topic=created)
    _configure(world, TopicConfig(2, finished_retention_ms=0))
    return world


def history_16() -> World:
    """Nodes register listeners, which are kept only after the level is raised."""
    world = World.with_nodes(3, level=15)
    world.supported_level = 16
    address = pb.NodeAddress(host="outside.example", port=9094)
    world.listeners[1] = [pb.NodeListener(name="a", client=address, kafka=address), pb.NodeListener(name="b")]
    world.listeners[2] = [pb.NodeListener(name="a", client=address)]
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=16))
    world.register(1)
    _operate(world)
    return world


def _operate(world: World) -> None:
    """A restart is reserved, released, and reserved for two nodes. The throttle is set, reset, and lifted."""
    for node_ids in ((1,), (), (3, 2)):
        starts = [pb.NodeStart(node_id=one, start_id=world.image.nodes[one].start_id) for one in node_ids]
        world.do(reserve_restart=pb.ReserveRestart(starts=starts))
    for rate in (1_000, None, 0):
        world.do(set_copy_throttle=pb.SetCopyThrottle(bytes_per_second=rate))


def history_17() -> World:
    """Tiers: too early; set, replaced, refused as stale; kept or dropped when their topics are changed or deleted."""
    world = World.with_nodes(3, level=16)
    tiered = TopicConfig(2, remote_storage=True, local_retention_ms=60_000, local_retention_bytes=1_000)
    world.create("t", (1, 2, 3), (2, 3, 1), (3, 1, 2))
    _configure(world, tiered)
    _set_tiers(world, _tier_change(world, "t", sequence=9))
    world.supported_level = 17
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=17))
    for name in ("empty", "deleted", "ended"):
        world.create(name)
        _configure(world, tiered, name)
        _set_tiers(world, _tier_change(world, name, sequence=int(name != "empty")))
    _configure(world, TopicConfig(2), "empty")
    _configure(world, TopicConfig(2), "ended")
    world.do(delete_topic=pb.DeleteTopic(topic_id=world.topic("deleted").topic_id))
    _configure(world, tiered)
    _change_tiers(world)
    _configure(world, TopicConfig(2, cleanup_policy=common.CLEANUP_POLICY_COMPACT))
    _configure(world, TopicConfig(2, finished_retention_ms=0))
    return world


def history_18() -> World:
    """This level has no commands of its own. It is refused until all nodes support it."""
    world = World.with_nodes(3, level=17)
    world.supported_level = 18
    for node_id in (1, 2, 3):
        world.register(node_id)
        world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=18))
    return world


def history_19() -> World:
    """The level is refused until all nodes support it, and so is a topic's lineage."""
    world = World.with_nodes(3, level=18)
    continued = TopicConfig(2, lineage=f"{id16('first').hex()}:5 {id16('second').hex()}:7")
    world.create("t")
    _configure(world, continued)
    world.supported_level = 19
    for node_id in (1, 2, 3):
        world.register(node_id)
        world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=19))
    _configure(world, continued)
    return world


def history_20() -> World:
    """The state of the tiers' location: too early; committed, reported on, repeated, and refused as stale."""
    world = World.with_nodes(3, level=19)
    update_location(world, 0, TierLocationState(catalog="early", sequence=9))
    world.supported_level = 20
    for node_id in (1, 2, 3):
        world.register(node_id)
        world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=20))
    update_location(world, 0, TierLocationState(catalog="first", sequence=1, created_ms=10))
    second = {"catalog": "second", "sequence": 3, "created_ms": 20}
    update_location(world, 1, TierLocationState(**second))
    times = {"reported_ms": 24, "pruned_ms": 23, "verified_ms": 21, "verify_began_ms": 22}
    texts = {"failure": "f", "prune_failure": "p", "verify_cursor": b"v", "list_cursor": "l", "damaged": ["a", "b"]}
    update_location(world, 3, TierLocationState(**second, report=times | texts))
    update_location(world, 1, TierLocationState(**second))
    for former, sequence in ((1, 3), (1, 4), (3, 3), (3, 2), (4, 5)):
        update_location(world, former, TierLocationState(catalog="stale", sequence=sequence, created_ms=20))
    return world


def history_21() -> World:
    """Reports of backups: too early; each event of services and of single runs; removed, displaced and refused."""
    world = World.with_nodes(3, level=20)
    report_backup(world, "/early", 1, 1_000, started={"run_id": 1})
    world.supported_level = 21
    for node_id in (1, 2, 3):
        world.register(node_id)
        world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=21))
    for number in range(64):
        report_backup(world, f"/{number}", number, 1_000, started={"run_id": 1})
    report_backup(world, "/refused", 70, 1_000, started={"run_id": 1})
    for number in (61, 62, 63, 64):
        world.do(alter_backup_reports=pb.AlterBackupReports(unregister=f"/{number}"))
    for location in ("/displaced", "/single", "s3://bucket/service", "/last"):
        report_backup(world, location, 71, ended={"backup": "first"})
    report_backup(world, "/single", 72, ended={"backup": "second", "failure": "f"})
    report_backup(world, "/single", 73, pruned={"failure": "p"})
    report_backup(world, "/only-pruned", 74, pruned={})
    for location, names in (("s3://bucket/service", "aa"), ("/0", "ab")):
        report_backup(world, location, 75, 2_000, pruned={"failure": "p"})
        for name in names:
            report_backup(world, location, 76, 2_000, ended={"backup": name})
    report_backup(world, "/1", 77, 3_000, ended={"failure": "f"})
    report_backup(world, "/1", 78, 3_000, pruned={})
    for location in ("/2", "/3"):
        for run_id in (2, 2, 3):
            report_backup(world, location, 79, 1_000, started={"run_id": run_id})
    report_backup(world, "/3", 80, 1_000, progressed={})
    world.do(alter_backup_reports=pb.AlterBackupReports(time_ms=81))
    return world


def history_22() -> World:
    """Quotas of prefixes: too early; set, overlapping, noted and removed; each count at its limit and beyond it."""
    world = World.with_nodes(3, level=21)
    limit_prefix(world, "early.", groups=1)
    world.supported_level = 22
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=22))
    make_offsets(world)
    limit_prefix(world, "ads.", partitions=2, groups=1, queues=2, open_jobs=25, schema_versions=1, stored_bytes=9)
    for prefix in ("ads", "ads.old.", "", "gone.", "shop."):
        limit_prefix(world, prefix, transactional_ids=3, stored_bytes=2**40)
    note_usage(world, ("ads.", "stored_bytes", 10), ("ads.", "groups", 7), ("none.", "stored_bytes", 1))
    note_usage(world, ("shop.", "stored_bytes", 5), ("shop.", "transactional_ids", 2))
    limit_prefix(world, "shop.", "stored_bytes")
    limit_prefix(world, "gone.", "stored_bytes", "transactional_ids")
    for number, max_open in enumerate((10, 20, 10, 1)):
        world.create(f"ads.{number}")
        alter(world, change(world, group_id=f"ads.group-{number}"))
        settings = settings_record(QueueSettings(max_open=max_open))
        world.do(alter_queue=pb.AlterQueue(name=f"ads.queue-{number}", settings=settings))
        register(world, "ads.0-value", f"schema {number}")
    return world


def history_23() -> World:
    """Priorities of a queue: too early; set; out of range; for the dead-letter topic; removed. Copied users."""

    def prefer(name: str, **settings: object) -> None:
        epoch = queue.queue_epoch if (queue := world.image.queues.get(name)) else 0
        record = settings_record(QueueSettings(**settings))
        world.do(alter_queue=pb.AlterQueue(name=name, queue_epoch=epoch, settings=record))

    world = World.with_nodes(3, level=22)
    prefer("early", priorities=(("resets", 10),))
    world.supported_level = 23
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=23))
    priorities = (("digests", -1000), ("resets", 10))
    for name in ("mailing", "plain"):
        prefer(name, priorities=priorities, lower_priority_percent=5, include_priority_topics=True)
    prefer("mailing", priorities=(("resets", 1001),))
    prefer("mailing", lower_priority_percent=51)
    prefer("mailing", priorities=priorities, dead_letter_topic="resets")
    prefer("plain")
    _copy_users(world)
    return world


def history_24() -> World:
    """A topic for dead letters beyond its prefix's quota: too early, and in time."""

    def create(name: str, *, is_exempt_from_quota: bool = False) -> None:
        created = pb.CreateTopic(topic_id=id16(name), name=name, config=config_record(TopicConfig()))
        created.partitions.append(placement((1, 2, 3)))
        created.is_exempt_from_quota = is_exempt_from_quota
        world.do(create_topic=created)

    world = World.with_nodes(3, level=23)
    world.do(alter_prefix_quota=pb.AlterPrefixQuota(prefix="a.", put={"partitions": 1}))
    create("a.jobs")
    create("a.early", is_exempt_from_quota=True)
    world.supported_level = 24
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=24))
    create("a.letters", is_exempt_from_quota=True)
    create("a.refused")
    return world


def history_25() -> World:
    """Pauses of queues and a topic with an index of its keys: too early, and in time."""

    def pause(name: str, **state: bool) -> None:
        info, record = world.image.queues.get(name), settings_record(QueueSettings()._replace(**state))
        world.do(alter_queue=pb.AlterQueue(name=name, queue_epoch=info.queue_epoch if info else 0, settings=record))

    def index(name: str) -> None:
        created = pb.CreateTopic(topic_id=id16(name), name=name, config=config_record(TopicConfig(key_index=True)))
        created.partitions.append(placement((1, 2, 3)))
        world.do(create_topic=created)

    world = World.with_nodes(3, level=24)
    for name in ("early", "paused", "copied", "resumed"):
        pause(name)
    pause("early", paused=True)
    index("early")
    world.supported_level = 25
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=25))
    index("accounts")
    pause("paused", paused=True)
    pause("copied", paused=True, is_pause_copied=True)
    pause("resumed", paused=True)
    pause("resumed")
    pause("resumed", is_pause_copied=True)
    return world


def history_26() -> World:
    """A queue becomes ordered, and its default deliveries are named: too early, without saying so, and in time."""

    def alter_queue(*, changes_order: bool = False, **settings: bool) -> None:
        info, record = world.image.queues.get("q"), settings_record(QueueSettings()._replace(**settings))
        epoch = info.queue_epoch if info else 0
        world.do(alter_queue=pb.AlterQueue(name="q", queue_epoch=epoch, settings=record, changes_order=changes_order))

    world = World.with_nodes(3, level=25)
    alter_queue()
    alter_queue(ordered=True, changes_order=True)
    alter_queue(default_deliveries_named=True)
    world.supported_level = 26
    for node_id in (1, 2, 3):
        world.register(node_id)
    world.do(raise_feature_level=pb.RaiseFeatureLevel(feature_level=26))
    alter_queue(ordered=True)
    alter_queue(ordered=True, changes_order=True)
    alter_queue(ordered=True, default_deliveries_named=True)
    return world


def _copy_users(world: World) -> None:
    """A user with two tokens is copied; a stale step; one token is revoked here, and one at the source."""
    tokens = [pb.TokenRecord(token_id=name, hash=bytes(32)) for name in "ab"]
    claimed = [pb.AccessItem(kind=pb.ACCESS_KIND_TOKEN, user="ann", name=name) for name in "ab"]
    users = pb.AlterUsers(changes=[pb.UserChange(name="ann", put_tokens=tokens)])
    for _ in range(2):
        world.do(copy_access=pb.CopyAccess(origin="first/1", version=5, completes=True, users=users, claimed=claimed))
    world.do(alter_users=pb.AlterUsers(changes=[pb.UserChange(name="ann", removed_tokens=["a"])]))
    users = pb.AlterUsers(changes=[pb.UserChange(name="ann", removed_tokens=["b"])])
    world.do(copy_access=pb.CopyAccess(origin="first/1", revision=2, version=7, users=users))


def limit_prefix(world: World, prefix: str, *removed: str, **put: int) -> pb.MetadataResult:
    """Remove and set limits of a prefix."""
    return world.do(alter_prefix_quota=pb.AlterPrefixQuota(prefix=prefix, put=put, removed=removed))


def note_usage(world: World, *usages: tuple[str, str, int]) -> pb.MetadataResult:
    """Note what is used of each prefix and key."""
    noted = [pb.PrefixUsage(prefix=prefix, key=key, used=used) for prefix, key, used in usages]
    return world.do(note_prefix_usage=pb.NotePrefixUsage(usages=noted))


def report_backup(world: World, location: str, time_ms: int, every_ms: int = 0, **event: object) -> pb.MetadataResult:
    """Apply what ReportBackup submits."""
    report = {"location": location, "every_ms": every_ms, **event}
    return world.do(alter_backup_reports=pb.AlterBackupReports(report=report, time_ms=time_ms))


def update_location(world: World, former_sequence: int, state: TierLocationState) -> pb.MetadataResult:
    """Apply what UpdateTierLocation submits."""
    return world.do(set_tiers=pb.SetTiers(location={"former_sequence": former_sequence, "state": state}))


def _change_tiers(world: World) -> None:
    """Stale changes, which all have sequence 9, are refused. The other change of the same command is applied."""
    _set_tiers(world, _tier_change(world, "t", 2), _tier_change(world, "t", 0, sequence=1))
    of_leader, of_settings, of_pointer, of_nothing = (_tier_change(world, "t", sequence=9) for _ in range(4))
    of_leader.leader_epoch += 1
    of_settings.config_epoch -= 1
    of_pointer.tier.version = 0
    of_nothing.tier.partition = 3
    for sequence, stale in enumerate((of_leader, of_settings, of_pointer, of_nothing), 1):
        _set_tiers(world, stale, _tier_change(world, "t", 1, sequence))
    _set_tiers(world, _tier_change(world, "t", 1, sequence=5), _tier_change(world, "t", 1, sequence=9))


def _tier_change(world: World, name: str, partition: int = 0, sequence: int = 0) -> pb.TierChange:
    """Return what the partition's present leader would ask for. With sequence 0 the pointer has no index."""
    topic = world.topic(name)
    former = world.image.tiers.get(topic.topic_id, {}).get(partition, TierPointer())
    tier = TierPointer(topic_id=topic.topic_id, partition=partition, version=former.version, start_offset=5)
    if sequence:
        tier.index, tier.index_size_bytes, tier.sequence = f"index-{sequence}", 100, sequence
        tier.start_epoch, tier.end_offset, tier.end_epoch = 1, 10 * sequence, 2
        tier.size_bytes, tier.max_timestamp_ms = 1_000 * sequence, 1_700_000_000_000
    leader_epoch = topic.partitions[partition].leader_epoch
    return pb.TierChange(tier=tier, leader_epoch=leader_epoch, config_epoch=topic.config_epoch)


def _set_tiers(world: World, *changes: pb.TierChange) -> None:
    world.do(set_tiers=pb.SetTiers(changes=changes))


def _make_transactions(world: World) -> None:
    config = TopicConfig(min_insync_replicas=2, cleanup_policy=common.CLEANUP_POLICY_COMPACT)
    created = pb.CreateTopic(
        topic_id=id16("transactions"),
        name=TRANSACTIONS_TOPIC,
        config=config_record(config),
        partitions=[placement(replicas) for replicas in ((1, 2, 3), (2, 3, 1), (3, 1, 2))],
        internal=True,
    )
    world.apply(encode(pb.MetadataCommand(create_topic=created, feature_level=5)))


HISTORIES = {
    1: history_1,
    2: history_2,
    3: history_3,
    4: history_4,
    5: history_5,
    6: history_6,
    7: history_7,
    8: history_8,
    9: history_9,
    10: history_10,
    11: history_11,
    12: history_12,
    13: history_13,
    14: history_14,
    15: history_15,
    16: history_16,
    17: history_17,
    18: history_18,
    19: history_19,
    20: history_20,
    21: history_21,
    22: history_22,
    23: history_23,
    24: history_24,
    25: history_25,
    26: history_26,
}


if __name__ == "__main__":
    FOLDER.mkdir(exist_ok=True)
    for number, history in HISTORIES.items():
        if not journal_of(number).exists():
            made = history()
            write_journal(journal_of(number), made.journal)
            state_of(number).write_bytes(encode_image(made.image))
