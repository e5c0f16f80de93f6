"""What a cluster records for later restores."""

import pytest

from penstock.node.recovery.forced_metadata import forced
from penstock.protocol.lineage import UNKNOWN_ORIGIN
from penstock.raft.metadata.command import HISTORY_LEVEL
from penstock.raft.metadata.history import MAX_ORIGINS, clusters_of
from tests.raft.metadata.access_world import acl, acls, user, users
from tests.raft.metadata.metadata_world import UUID, World
from tests.raft.metadata.quota_world import quota, quotas
from tests.raft.metadata.schema_world import configure, delete, register

REMOVALS = {
    "user": lambda world: world.do(alter_users={"changes": [{"name": "eve", "delete": True}]}),
    "ACL": lambda world: acls(world, [], [acl("User:eve", 3)]),
    "quota": lambda world: world.do(alter_quotas={"changes": [{"entity": {"user": "eve"}, "removed": ["rate"]}]}),
    "rule": lambda world: configure(world, "a", compatibility=0),
    "rule of all subjects": lambda world: configure(world, "", mode=0),
    "subject with a rule": lambda world: [delete(world, "a", permanent=one) for one in (False, True)],
}


def add_rights(world):
    users(world, user("eve"))
    acls(world, [acl("User:eve", 3)])
    quotas(world, quota(user="eve", rate=1))
    register(world, "a", "a")
    configure(world, "a", compatibility=1)
    configure(world, "", mode=1)


@pytest.mark.parametrize("remove", REMOVALS.values(), ids=REMOVALS)
def test_a_removal_is_recorded_for_good(remove):
    world = World.with_nodes()
    remove(world)  # of nothing
    add_rights(world)
    assert world.image.has_removed_rights is False
    remove(world)
    add_rights(world)
    assert world.image.has_removed_rights


def test_a_cluster_that_began_at_a_lower_level_does_not_know_its_past():
    world = World.with_nodes(level=HISTORY_LEVEL - 1)
    add_rights(world)
    REMOVALS["user"](world)
    world.supported_level = HISTORY_LEVEL
    for node_id in world.image.nodes:
        world.restart(node_id, f"new-{node_id}")
    assert not world.do(raise_feature_level={"feature_level": HISTORY_LEVEL}).refusal
    REMOVALS["ACL"](world)
    assert (world.image.has_removed_rights, clusters_of(world.image)) == (None, [UUID, UNKNOWN_ORIGIN])


@pytest.mark.parametrize("odd", [[], ["x" * 1000], list(map(str, range(MAX_ORIGINS)))], ids=["none", "long", "many"])
def test_origins_that_cannot_be_kept_count_as_unknown(odd):
    world = World.with_nodes()
    for origins in ([UUID, "first"], odd):
        world.do(allocate_producer_ids={"at_least": 1, "origins": origins})
    assert world.image.origins == {"first", UNKNOWN_ORIGIN}


@pytest.mark.parametrize(("level", "origin"), [(HISTORY_LEVEL, UUID), (HISTORY_LEVEL - 1, UNKNOWN_ORIGIN)])
def test_a_recovered_cluster_stays_related_to_its_earlier_backups(level, origin):
    image = World.with_nodes(level=level).image
    assert clusters_of(forced(image, image.nodes[1], [2, 3], [], "new", 0)) == ["new", origin]
