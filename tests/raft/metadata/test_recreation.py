"""Users, ACLs, limits and schemas of one cluster in another one, by the commands that a backup has."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from penstock.internal.v1 import metadata_pb2 as pb
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.recreation import commands_of, fitted
from tests.raft.metadata.access_world import ACCESS, acl, acls, user, users
from tests.raft.metadata.metadata_world import World
from tests.raft.metadata.quota_world import QUOTAS, quota, quotas
from tests.raft.metadata.schema_checks import repeats
from tests.raft.metadata.schema_world import SCHEMAS, configure, delete, register

pytestmark = pytest.mark.long

ACTS = {**ACCESS, **QUOTAS, **SCHEMAS}
STEPS = st.lists(st.tuples(st.sampled_from(sorted(ACTS)), st.integers(1, 4), st.lists(st.integers(0, 4), max_size=4)))


def recreate(source: MetadataImage, target: World) -> tuple[str, ...]:
    """As a node does it. Returns what stays as it is."""
    kept: list[str] = []
    for data in [encode(command) for command in commands_of(source)]:
        fit = fitted(pb.MetadataCommand.FromString(data), target.image)
        assert fit is not None
        kept += fit.kept
        if fit.command is not None:
            result = target.apply(encode(fit.command))
            assert result.refusal == pb.REFUSAL_UNSPECIFIED, result
    assert not repeats(target.image.schemas)
    return tuple(kept)


def content(image: MetadataImage) -> object:
    """All that must be equal: everything but the epochs, which are positions in a journal."""
    registry = image.schemas
    rules = [(name, one.compatibility, one.mode, one.versions) for name, one in sorted(registry.subjects.items())]
    schemas = {schema_id: schema.record for schema_id, schema in registry.schemas.items()}
    return image.access, image.quotas, rules, schemas, registry.compatibility, registry.mode, registry.last_schema_id


@given(STEPS)
@example([("register schema", 1, []), ("delete versions", 1, []), ("register schema", 1, [])])
def test_another_cluster_gets_the_same_and_repeating_it_changes_nothing(steps) -> None:
    source, target = World.with_nodes(), World.with_nodes()
    for name, node, subset in steps:
        ACTS[name](source, node, subset)
    assert recreate(source.image, target) == ()
    assert content(target.image) == content(source.image)
    assert recreate(source.image, target) == ()
    assert content(target.image) == content(source.image)


def test_what_the_other_cluster_has_stays_as_it_is() -> None:
    source, target = World.with_nodes(), World.with_nodes()
    for world, mark in ((source, 1), (target, 2)):
        users(world, user("root", tokens=[f"t{mark}"], administrator=True), user(f"own{mark}", scram=[1]))
        quotas(world, quota(user="root", producer_byte_rate=mark), quota(ip="", connections=5))
        acls(world, [acl("User:*", 2 + mark)])
        configure(world, compatibility=mark)
    kept = recreate(source.image, target)
    assert kept == ("rules for schemas of all subjects", "limits of root", "user root")
    assert {*target.image.access.users["root"].tokens} == {"t2"}
    assert {*target.image.access.users} == {"root", "own1", "own2"}
    assert len(target.image.access.acls) == 2
    assert target.image.schemas.compatibility == 2


def test_another_schema_with_the_same_id_is_refused_by_the_other_cluster() -> None:
    source, target = World.with_nodes(), World.with_nodes()
    register(source, "a", "one")
    register(target, "b", "another")
    _counter, command = commands_of(source.image)
    fit = fitted(command, target.image)
    assert fit is not None
    assert fit.command is not None
    assert target.apply(encode(fit.command)).refusal == pb.REFUSAL_INVALID


def test_ids_of_producers_and_of_deleted_schemas_are_not_given_out_again() -> None:
    source, target = World.with_nodes(), World.with_nodes()
    for _ in range(3):
        source.do(allocate_producer_ids=pb.AllocateProducerIds(count=1_000_000))
    register(source, "a", "one")
    register(source, "a", "two")
    for permanent in (False, True):
        delete(source, "a", 2, permanent=permanent)
    recreate(source.image, target)
    assert target.image.next_producer_id == source.image.next_producer_id
    assert {*target.image.schemas.subjects} == {"a"}
    assert register(target, "b", "three").schema_id == 3


def test_a_command_that_backups_do_not_have_is_not_taken() -> None:
    assert fitted(pb.MetadataCommand(delete_topic=pb.DeleteTopic()), World.with_nodes().image) is None
    assert fitted(pb.MetadataCommand(), World.with_nodes().image) is None


@pytest.mark.parametrize("is_user_deleted", [True, False])
def test_a_deleted_version_that_another_one_refers_to_is_made_again(is_user_deleted) -> None:
    source, target = World.with_nodes(), World.with_nodes()
    register(source, "a", "base")
    delete(source, "a")
    register(source, "b", "user", ("a", 1))
    if is_user_deleted:
        delete(source, "b")
    recreate(source.image, target)
    assert content(target.image) == content(source.image)
