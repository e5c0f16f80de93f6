"""A source that deletes a subject for good and uses its numbers again, and a registry that is locked again."""

from contextlib import aclosing

import pytest

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.mirror.errors import MirrorError, SchemaConflictError
from penstock.mirror.schemas import PenstockSchemaCopier, RegistrySettings, release_schemas
from penstock.raft.metadata import apply_schemas
from penstock.raft.metadata.command import MIRROR_LEVEL, level_of
from penstock.raft.metadata.records import decode_image, encode_image
from penstock.v1 import schema_service_pb2 as pb
from tests.mirror.schemas.foreign_registry import DIALECTS, ForeignRegistry
from tests.mirror.schemas.registries import CONTEXT, Registry, fixed, user_of
from tests.mirror.schemas.test_from_penstock import assert_locked
from tests.mirror.schemas.test_from_registry import Copier, reference
from tests.raft.metadata.schema_checks import check_registry, repeats

pytestmark = pytest.mark.long


class Sites:
    def __init__(self):
        self.source, self.target, self.told = Registry(), Registry(), []
        self.restart()

    def restart(self):
        self.copier = PenstockSchemaCopier(self.source, self.target, tell=self.told.append)

    async def copy(self):
        await self.copier.copy()
        check_registry(self.target.image)
        assert not repeats(self.target.image)
        assert decode_image(encode_image(self.target.world.image)).schemas == self.target.image

    async def register_again(self, subject, text):
        await self.source.delete(subject, for_good=True)
        await self.source.register(subject, text)


@pytest.fixture
async def sites():
    sites = Sites()
    await sites.source.configure(compatibility=pb.COMPATIBILITY_NONE)
    await sites.source.register("s", fixed(1))
    await sites.copy()
    return sites


@pytest.mark.parametrize("restarts", [False, True])
async def test_the_subject_follows_and_its_former_ids_stay_readable(sites, restarts):
    await sites.source.register("s", fixed(2))
    await sites.copy()
    await sites.register_again("s", fixed(3))
    if restarts:
        sites.restart()
        assert (await sites.copier.plan()).conflicts == ()
    await sites.copy()
    assert sites.target.versions == {"s": [(1, 3, False)], "s.replaced": [(1, 1, True), (2, 2, True)]}
    assert {n: one.text for n, one in sites.target.image.schemas.items()} == {n: fixed(n) for n in (1, 2, 3)}
    [told] = sites.told
    assert "subject 's.replaced'" in told
    await sites.source.register("s", fixed(4))
    await sites.copy()
    assert sites.target.versions["s"] == sites.source.versions["s"]


async def test_a_schema_keeps_what_it_referred_to_also_on_the_way_back_and_forth(sites):
    source, target = sites.source, sites.target
    await source.register("a-user", user_of("F"), ("F", "s", 1))
    await sites.copy()
    await source.delete("a-user", for_good=True)
    await sites.register_again("s", fixed(3))
    await source.register("a-user", user_of("F"), ("F", "s", 1))
    await sites.copy()
    assert [target.image.schemas[n].references for n in (2, 4)] == [(("F", "s.replaced", 1, 1),), (("F", "s", 1, 3),)]
    assert await target.register("a-user", user_of("F"), ("F", "s", 1)) == (4, 1)
    for old, new in [(target, source), (source, target)]:
        await release_schemas(old)
        await PenstockSchemaCopier(old, new).copy()
        assert new.versions == old.versions


async def test_a_deleted_version_comes_back_with_an_id_that_another_subject_has_kept(sites):
    await sites.source.register("keeper", fixed(1))
    await sites.source.delete("s")
    await sites.copy()
    await sites.source.service.DeleteSchemas(pb.DeleteSchemasRequest(subject="s", permanent=True), CONTEXT)
    await sites.source.register("s", fixed(1))
    await sites.copy()
    assert sites.target.versions == sites.source.versions


async def test_a_mirror_that_has_read_earlier_does_no_lasting_harm(sites):
    await sites.register_again("s", fixed(2))

    async def overtake():
        await sites.register_again("s", fixed(3))
        await sites.source.register("s", fixed(4))
        await PenstockSchemaCopier(sites.source, sites.target).copy()

    sites.target.before_change = [overtake]
    await sites.copy()
    await sites.copy()
    assert sites.target.versions["s"] == sites.source.versions["s"]
    assert sorted(sites.target.image.schemas) == [1, 2, 3, 4]


async def test_only_the_newest_replaced_schemas_stay_when_their_subject_is_full(sites, monkeypatch):
    monkeypatch.setattr(apply_schemas, "MAX_SUBJECT_VERSIONS", 2)
    for number in (2, 3, 4):
        await sites.register_again("s", fixed(number))
        await sites.copy()
    assert sites.target.versions == {"s": [(1, 4, False)], "s.replaced": [(2, 2, True), (3, 3, True)]}


async def test_a_promoted_registry_keeps_its_versions(sites):
    await release_schemas(sites.target)
    await sites.register_again("s", fixed(2))
    with pytest.raises(MirrorError, match="this version has schema 1 here"):
        await sites.copy()
    assert sites.target.versions == {"s": [(1, 1, False)]}


async def test_a_version_that_was_registered_here_is_never_replaced(sites):
    await release_schemas(sites.target)
    own, _ = await sites.target.register("s", fixed(50))
    await sites.target.import_schemas(pb.ImportSchemasRequest(lock_again=True))
    await sites.register_again("s", fixed(2))
    await sites.copy()
    await sites.source.register("s", fixed(3))
    with pytest.raises(MirrorError, match=f"this version has schema {own} here, which was not copied"):
        await sites.copy()
    assert sites.target.versions["s"] == [(1, 2, False), (2, own, False)]


async def test_after_a_drill_the_mirror_says_that_the_registry_is_open_until_it_is_locked_again(sites):
    for level in (pb.COMPATIBILITY_FULL, pb.COMPATIBILITY_FORWARD):
        last = sites.target.image.last_schema_id
        assert await release_schemas(sites.target)
        assert sites.target.image.last_schema_id == last + apply_schemas.RELEASE_GAP
        await sites.source.configure("s", compatibility=level)
        sites.restart()
        await sites.copy()
        assert "penstock mirror lock-schemas" in sites.told.pop()
        await sites.target.import_schemas(pb.ImportSchemasRequest(lock_again=True))
        sites.restart()
        await sites.copy()
        await assert_locked(sites.target)
        assert (sites.target.image.subjects["s"].compatibility, sites.told) == (level, [])


@pytest.mark.parametrize("dialect", DIALECTS)
async def test_a_new_id_of_a_registry_refers_to_the_version_that_is_there_now(dialect):
    """The version comes back with a known id, so no new id shows it."""
    with ForeignRegistry(dialect) as source:
        async with aclosing(Copier(RegistrySettings.from_url(source.url))) as copier:
            source.add("keeper", 1, 1, fixed(1))
            source.add("s", 1, 2, fixed(2))
            source.add("s", 2, 3, fixed(3))
            await copier.copy()
            del source.versions[1:]
            source.add("s", 1, 1, fixed(1))
            source.add("user", 1, 4, user_of("F"), references=reference("s"))
            await copier.copy()
    assert copier.target.image.schemas[4].references == (("F", "s", 1, 1),)
    assert copier.target.versions["s"] == [(1, 1, False)]
    assert sorted(copier.target.image.schemas) == [1, 2, 3, 4]


@pytest.mark.parametrize("fields", [{"copied": True}, {"replaced": [1]}], ids=["copied", "replaced"])
def test_the_commands_need_the_level_of_mirrors(fields):
    assert level_of(metadata.MetadataCommand(register_schema=metadata.RegisterSchema(**fields))) == MIRROR_LEVEL


async def test_a_text_whose_reference_was_replaced_does_not_get_its_former_id(sites):
    await sites.source.register("user", user_of("F"), ("F", "s", 1))
    await sites.copy()
    await sites.source.delete("user", for_good=True)
    await sites.register_again("s", fixed(3))
    await sites.copy()
    again = pb.SchemaVersion(subject="other", version=1, id=2)
    again.schema.CopyFrom(pb.Schema(text=user_of("F"), references=[{"name": "F", "subject": "s", "version": 1}]))
    [imported] = (await sites.target.import_schemas(pb.ImportSchemasRequest(versions=[again]))).versions
    assert imported.outcome == pb.IMPORT_OUTCOME_CONFLICT
    await release_schemas(sites.target)
    schema_id, _ = await sites.target.register("other", user_of("F"), ("F", "s", 1))
    assert sites.target.image.schemas[schema_id].references == (("F", "s", 1, 3),)


def with_topics(copier, *are_own):
    async def tell():
        return list(are_own)

    copier.writer.are_topics_own = tell
    return copier


@pytest.mark.parametrize("topics", [[], [False], [True, False]], ids=["promoted", "of the first", "of both"])
async def test_rule_67_a_second_registry_replaces_no_version(sites, topics):
    second = Registry()
    await second.import_schemas(pb.ImportSchemasRequest(last_id=100))
    await second.register("s", fixed(2))
    await second.register("own", fixed(3))
    copier = with_topics(PenstockSchemaCopier(second, sites.target), *topics)
    [conflict] = (await copier.plan()).conflicts
    assert "version 1 of subject 's' (schema 101)" in conflict
    with pytest.raises(SchemaConflictError, match="another registry"):
        await copier.copy()
    with pytest.raises(SchemaConflictError, match="another registry"):  # now that a subject is here
        await with_topics(PenstockSchemaCopier(second, sites.target), *topics).copy()
    assert sites.target.versions["s"] == [(1, 1, False)]


@pytest.mark.parametrize("proof", ["it has copied the version", "its topics", "it has taken over"])
async def test_the_one_source_replaces_its_versions(sites, proof):
    await sites.register_again("s", fixed(2))
    if proof == "it has taken over":
        await release_schemas(sites.target)
        await sites.source.import_schemas(pb.ImportSchemasRequest(lock=True, release_epoch=1))
        await release_schemas(sites.source)
    if proof != "it has copied the version":
        sites.restart()
    with_topics(sites.copier, *{"it has copied the version": [True, False], "its topics": [True]}.get(proof, []))
    await sites.copy()
    assert sites.target.versions["s"] == sites.source.versions["s"]
