"""Schemas from one cluster's registry to another's: rule 67, the lock, and conflicts."""

import asyncio
import itertools

import pytest

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.mirror.errors import MirrorError, SourceUnavailableError
from penstock.mirror.schemas import PenstockSchemaCopier, contents, release_schemas
from penstock.node.schemas import exporting, importing
from penstock.node.services.admin import schema_service
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.errors import SubmitRefused
from penstock.raft.metadata import apply_schemas
from penstock.raft.metadata.apply_schemas import MAX_SCHEMA_ID, RELEASE_GAP
from penstock.raft.metadata.command import MIRROR_LEVEL, level_of
from penstock.raft.metadata.records import decode_image, encode_image
from penstock.v1 import schema_service_pb2 as pb
from tests.mirror.schemas.registries import Registry, fixed, user_of

pytestmark = pytest.mark.long


@pytest.fixture
def target():
    return Registry()


@pytest.fixture
async def source():
    """With references against the order of names, a shared id, deletions of both kinds, levels and modes."""
    source = Registry()
    await source.configure(compatibility=pb.COMPATIBILITY_NONE)
    await source.register("z-base", fixed(1))
    await source.register("a-user", user_of("F"), ("F", "z-base", 1))
    await source.register("shared", fixed(1))
    await source.register("shared", fixed(2))
    await source.register("b-old", fixed(3, "Old"))
    await source.register("c-old", user_of("Old"), ("Old", "b-old", 1))
    await source.register("gone", fixed(4))
    for subject in ("c-old", "b-old"):
        await source.delete(subject)
    await source.delete("shared", 1)
    await source.delete("gone", for_good=True)
    await source.configure("shared", compatibility=pb.COMPATIBILITY_FULL, mode=metadata.SCHEMA_MODE_READ_WRITE)
    await source.configure("z-base", mode=metadata.SCHEMA_MODE_READ_ONLY)
    return source


def assert_same(source, target):
    assert target.versions == source.versions
    ours, theirs = target.image, source.image
    assert {n: one.record for n, one in ours.schemas.items()} == {n: one.record for n, one in theirs.schemas.items()}
    assert all(one.compatibility == theirs.subjects[name].compatibility for name, one in ours.subjects.items())
    assert (ours.compatibility, ours.last_schema_id) == (theirs.compatibility, theirs.last_schema_id)


async def assert_locked(registry, subject="new"):
    with pytest.raises(PenstockError, match=r"is a mirror.*promote --schemas") as refused:
        await registry.register(subject, fixed(99))
    assert refused.value.reason is Reason.SCHEMAS_READ_ONLY


@pytest.mark.parametrize("portion", [1, 50])
async def test_everything_arrives_but_modes(source, target, monkeypatch, portion):
    monkeypatch.setattr(exporting, "PAGE_VERSIONS", portion)
    monkeypatch.setattr(contents, "PORTION_VERSIONS", portion)
    await PenstockSchemaCopier(source, target).copy()
    assert_same(source, target)
    assert not any(one.mode for one in target.image.subjects.values())
    await assert_locked(target, "shared")


async def test_a_plan_counts_and_changes_nothing(source, target):
    before = target.world.image
    plan = await PenstockSchemaCopier(source, target).plan()
    assert (plan.subjects, plan.versions, plan.schemas, plan.new_versions, plan.conflicts) == (5, 6, 5, 6, ())
    assert "changes from BACKWARD_TRANSITIVE to NONE" in plan.notes[-1]
    assert target.world.image is before


async def test_nothing_new_is_one_call_and_changes_follow(source, target):
    copier = PenstockSchemaCopier(source, target)
    await copier.copy()
    source.calls, target.calls = [], []
    await copier.copy()
    assert (source.calls, target.calls) == (["export"], [])
    await source.configure("z-base", mode=0)
    await source.configure("shared", compatibility=0)
    await source.register("shared", fixed(7))
    await source.delete("a-user")
    await source.delete("z-base")
    await copier.copy()
    assert_same(source, target)


async def test_a_node_that_lags_answers_with_all_that_was_registered(source, target):
    copier = PenstockSchemaCopier(source, target)
    await copier.copy()
    other_node = Registry()
    other_node.world = source.world
    await other_node.barrier(1)
    schema_id, _ = await other_node.register("late", fixed(7))
    assert schema_id not in source.view.image.schemas.schemas
    await copier.copy()
    assert schema_id in target.image.schemas


async def test_a_kill_before_any_command_does_no_harm(source):
    class KilledError(Exception):
        pass

    async def kill():
        raise KilledError

    for commands in itertools.count():
        target = Registry()
        target.before_change = [kill, *[lambda: asyncio.sleep(0)] * commands]
        try:
            await PenstockSchemaCopier(source, target).copy()
            break
        except KilledError:
            assert target.image.locked or not target.image.schemas
        await PenstockSchemaCopier(source, target).copy()
        assert_same(source, target)
    assert commands > 10


@pytest.mark.parametrize("commands", range(12))
async def test_a_second_copier_between_any_two_commands_does_no_harm(source, target, commands):
    target.before_change = [PenstockSchemaCopier(source, target).copy, *[lambda: asyncio.sleep(0)] * commands]
    await PenstockSchemaCopier(source, target).copy()
    assert not target.before_change
    assert_same(source, target)


async def test_a_schema_that_was_checked_before_the_lock_gets_no_id(source, target):
    target.before_change = [PenstockSchemaCopier(source, target).copy]
    await assert_locked(target)


async def test_a_source_without_schemas_locks_nothing_and_ids_are_left_to_it(target):
    source = Registry()
    copier = PenstockSchemaCopier(source, target)
    await copier.copy()
    assert await target.register("own", fixed(2)) == (RELEASE_GAP + 1, 1)
    await source.register("gone", fixed(1))
    await source.delete("gone", for_good=True)
    await copier.copy()
    assert not target.image.locked
    await source.register("first", fixed(3))
    await copier.copy()
    assert target.versions["first"] == [(1, 2, False)]


async def test_ids_are_left_to_a_source_without_schemas_that_was_promoted(target):
    source = Registry()
    await release_schemas(source)
    await PenstockSchemaCopier(source, target).copy()
    assert await source.register("first", fixed(1)) == (RELEASE_GAP + 1, 1)
    assert await target.register("own", fixed(2)) == (2 * RELEASE_GAP + 1, 1)


async def test_registries_without_schemas_that_mirror_each_other_do_not_use_up_their_ids(target):
    source = Registry()
    for _ in range(60):
        await PenstockSchemaCopier(source, target).copy()
        await PenstockSchemaCopier(target, source).copy()
    assert await target.register("own", fixed(1)) == (100 * RELEASE_GAP + 1, 1)


async def test_a_plan_adds_up_what_does_not_fit_and_a_full_registry_has_its_own_advice(source, target, monkeypatch):
    monkeypatch.setattr(contents, "PORTION_VERSIONS", 1)
    for missing in (0, 1):
        for module in (apply_schemas, importing):
            monkeypatch.setattr(module, "MAX_SCHEMAS_BYTES", source.image.stored_bytes - missing)
        conflicts = (await PenstockSchemaCopier(source, target).plan()).conflicts
        assert ["has room for" in one for one in conflicts] == [True] * missing
    with pytest.raises(MirrorError, match="registry here is full"):
        await PenstockSchemaCopier(source, target).copy()


async def test_a_registry_in_use_stays_as_it_is_if_there_is_a_conflict(source, target):
    await target.register("own", fixed(50))
    before, copier = target.world.image, PenstockSchemaCopier(source, target)
    assert len((await copier.plan()).conflicts) == 3
    with pytest.raises(MirrorError, match=r"'z-base' \(schema 1\).*version 1 of subject 'own'.*penstock schema delete"):
        await copier.copy()
    assert target.world.image is before
    await target.delete("own", for_good=True)
    await copier.copy()
    assert_same(source, target)


async def test_a_schema_that_the_source_has_under_a_second_id_keeps_both(source, target):
    copier = PenstockSchemaCopier(source, target)
    first, _ = await source.register("first", fixed(8))
    await copier.copy()
    await source.delete("first", for_good=True)
    second, _ = await source.register("second", fixed(8))
    await copier.copy()
    await PenstockSchemaCopier(source, target).copy()
    assert target.image.schemas[first].text == target.image.schemas[second].text == fixed(8)
    assert [await target.register(name, fixed(8).replace(",", ", ")) for name in ("first", "second")] == [
        (first, 1),
        (second, 1),
    ]


async def test_after_the_release_both_sides_give_out_ids_and_only_collisions_stay_behind(source, target):
    copier = PenstockSchemaCopier(source, target)
    await copier.copy()
    last = source.image.last_schema_id
    assert [await release_schemas(target), await release_schemas(target)] == [True, False]
    await target.configure("shared", compatibility=pb.COMPATIBILITY_NONE)
    assert await target.register("shared", fixed(20)) == (last + RELEASE_GAP + 1, 3)
    ours = target.image.subjects["shared"]
    await source.configure("shared", compatibility=0)
    await source.register("shared", fixed(21))
    await source.register("shared", fixed(22))
    await source.register("needs-it", user_of("F"), ("F", "shared", 3))
    free, _ = await source.register("free", fixed(23))
    await source.delete("a-user")
    for one in (copier, PenstockSchemaCopier(source, target)):
        with pytest.raises(MirrorError, match="version 3 of subject 'shared'"):
            await one.copy()
        assert target.image.subjects["shared"] == ours
        assert "needs-it" not in target.versions
        assert target.versions["free"] == [(1, free, False)]
        assert target.image.subjects["a-user"].live
        assert not target.image.locked


async def test_a_release_before_the_first_schema_counts(source, target):
    assert not await release_schemas(target)
    await PenstockSchemaCopier(source, target).copy()
    assert (target.image.locked, target.versions) == (False, source.versions)


async def test_after_moving_back_the_second_site_is_locked_again(source, target):
    for old, new in [(source, target), (target, source)] * 2:
        await PenstockSchemaCopier(old, new).copy()
        await assert_locked(new)
        assert await release_schemas(new)
        await PenstockSchemaCopier(old, new).copy()
        await new.register(f"of-{new.image.release_epoch}", fixed(100 + new.image.release_epoch))


async def test_a_release_near_the_last_id_leaves_some(target):
    await target.import_schemas(pb.ImportSchemasRequest(last_id=MAX_SCHEMA_ID - 10, lock=True))
    await release_schemas(target)
    assert await target.register("new", fixed(1)) == (MAX_SCHEMA_ID - 4, 1)


async def test_the_lock_is_in_snapshots_and_needs_the_level_of_mirrors(target):
    await target.import_schemas(pb.ImportSchemasRequest(lock=True, release_epoch=3))
    restored = decode_image(encode_image(target.world.image)).schemas
    assert (restored.locked, restored.release_epoch) == (True, 3)
    change = metadata.ConfigureSchemas(mirror=metadata.SchemaMirrorChange(lock=True))
    assert level_of(metadata.MetadataCommand(configure_schemas=change)) == MIRROR_LEVEL


@pytest.mark.parametrize(
    "fields",
    [
        {"versions": [pb.SchemaVersion(subject="s", version=1)]},
        {"versions": [pb.SchemaVersion(subject="s", version=1, id=1)] * 2001},
        {"last_id": 2**31},
        {"compatibility": {"s": 99}},
    ],
    ids=["no id", "too many", "last id", "level"],
)
async def test_a_malformed_import_changes_nothing(target, fields):
    with pytest.raises(PenstockError) as refused:
        await target.import_schemas(pb.ImportSchemasRequest(lock=True, **fields))
    assert (refused.value.reason, target.image.locked) == (Reason.INVALID_ARGUMENT, False)


async def test_a_subject_that_the_mirror_may_not_read_stops_it(source, target, monkeypatch):
    monkeypatch.setattr(schema_service, "readable", lambda _, subject: subject != "shared")
    with pytest.raises(MirrorError, match="may not read 1 of the source's subjects"):
        await PenstockSchemaCopier(source, target).copy()
    assert target.calls == []


async def test_a_source_without_a_controller_is_unavailable_for_now(source, target):
    async def refuse(_):
        raise SubmitRefused("no leader")

    source.registrar._barrier = refuse
    with pytest.raises(SourceUnavailableError, match="no leader"):
        await PenstockSchemaCopier(source, target).copy()


@pytest.mark.parametrize("level", [0, pb.COMPATIBILITY_BACKWARD, pb.COMPATIBILITY_BACKWARD_TRANSITIVE])
async def test_the_level_of_the_registry_is_copied_only_if_it_was_named(source, target, level):
    await source.configure(compatibility=level)
    await target.configure(compatibility=pb.COMPATIBILITY_BACKWARD)  # as a mirror before 0.23 has left it
    await PenstockSchemaCopier(source, target).copy()
    assert target.image.compatibility == level


@pytest.mark.parametrize(("told", "copied"), [(pb.COMPATIBILITY_BACKWARD, 0), (pb.COMPATIBILITY_FULL,) * 2])
async def test_the_default_of_an_older_source_is_not_copied(source, target, monkeypatch, told, copied):
    export = source.export_schemas

    async def export_as_before(request):
        page = await export(request)
        page.ClearField("is_compatibility_named")
        return page

    await source.configure(compatibility=told)
    monkeypatch.setattr(source, "export_schemas", export_as_before)
    await PenstockSchemaCopier(source, target).copy()
    assert target.image.compatibility == copied
