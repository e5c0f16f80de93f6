"""What a restore does about a cluster's own schemas, users and counters. A node's real restorer takes the entries."""

from dataclasses import replace
from itertools import count

import pytest

from penstock.backup.errors import BackupError
from penstock.backup.formats.backup_format import METADATA, BackupSegmentBuilder, name_of
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans.schema_plan import archive_of
from penstock.backup.rate_limiter import ByteRateLimiter
from penstock.backup.restore.restore_job import BackupReader, RestoreJob, RestoreOptions
from penstock.client.errors import InvalidRequestError
from penstock.client.schemas.codec import head_of
from penstock.internal.v1 import controller_pb2, data_pb2
from penstock.internal.v1.metadata_pb2 import MetadataCommand
from penstock.node.cluster.metadata_restore import MetadataRestorer
from penstock.protocol.batch import NewRecord, build
from penstock.protocol.lineage import NO_LINEAGE
from penstock.protocol.payload import to_kafka
from penstock.raft.metadata.command import HISTORY_LEVEL, SUPPORTED_LEVEL, encode
from penstock.raft.metadata.recreation import commands_of
from penstock.raft.metadata.schemas import replaced_subject
from penstock.v1.backup_service_pb2 import ReadMetadataResponse, RestoreMetadataRequest
from penstock.v1.schema_service_pb2 import ImportSchemasResponse
from tests.backup.node.test_metadata_restore import CountingNode
from tests.backup.restore.test_restoring import NEW, MemoryCluster
from tests.backup.world import write_backup
from tests.raft.metadata.access_world import acl, acls, user, users
from tests.raft.metadata.golden import limit_prefix, note_usage
from tests.raft.metadata.metadata_world import World, id16, placement
from tests.raft.metadata.quota_world import quota, quotas
from tests.raft.metadata.schema_world import configure, delete, register
from tests.raft.metadata.test_recreation import content

WHOLE = RestoreOptions()
REST = RestoreOptions(skips_existing=True)
ORDERS_ID = b"o" * 16
OWN_TOPIC = {"fees": b"f" * 16}
NO_METADATA = RestoreOptions(with_metadata=False)
SOME = replace(NO_METADATA, topics=["orders"], with_needed_schemas=True)
RENAMED = replace(SOME, topics=(), renames={"orders": "copy"})
ALL_WAYS = pytest.mark.parametrize("options", [WHOLE, NO_METADATA, SOME, RENAMED], ids=["whole", "bare", "some", "new"])
_CLUSTERS = count()


def cluster(level=SUPPORTED_LEVEL):
    """Return a new cluster with a UUID of its own."""
    world = World.with_nodes(level=level)
    world.image = replace(world.image, cluster_uuid=f"cluster-{next(_CLUSTERS)}")
    return world


class Target(MemoryCluster, CountingNode):
    """A cluster with metadata. `requests`: how many with entries it takes until it is interrupted."""

    def __init__(self, world=None, topics=()):
        MemoryCluster.__init__(self)
        CountingNode.__init__(self, world or cluster(HISTORY_LEVEL))
        self.topic_ids, self.lineages, self.deleted = dict(topics), {}, []
        self.restoring = dict.fromkeys(self.topic_ids, "")
        self.requests = 1000

    async def create_topic(self, name, partitions, factor, config, *, validate_only):
        created = await super().create_topic(name, partitions, factor, config, validate_only=validate_only)
        self.topic_ids[name], self.lineages[name] = name.encode(), config["lineage"]
        return created

    def delete_topic(self, name):
        del self.restoring[name]
        self.logs.pop((name, 0), None)
        self.deleted.append(self.topic_ids.pop(name))

    async def list_topics(self):
        topics = await super().list_topics()
        for one in topics:
            one.topic_id, one.lineage = self.topic_ids[one.name], self.lineages.get(one.name, NO_LINEAGE)
        return topics

    async def latest_metadata(self):
        image = self.world.image
        history = {"has_removed_rights": image.has_removed_rights, "deleted_topic_ids": self.deleted}
        return ReadMetadataResponse(entries=map(encode, commands_of(image)), **history)

    async def restore_metadata(self, entries, *, validate_only):
        self.requests -= not validate_only
        if self.requests < 0:
            raise ConnectionError
        self.view.publish(self.world.image)
        return await MetadataRestorer(self.view, self).restore(entries, 1.0, validate_only=validate_only)

    async def import_schemas(self, request):
        if not request.validate_only:
            self.world.do(configure_schemas={"mirror": {"last_schema_id": request.last_id}})
        return ImportSchemasResponse(locked=self.world.image.schemas.locked)

    async def alter_access(self, request, timeout_s):
        ((kind, change),) = request.ListFields()
        result = self.world.do(**{f"alter_{kind.name}": change})
        self.view.publish(self.world.image)
        return controller_pb2.AlterAccessResponse(result=result, metadata_version=self.world.index)


def registry(names):
    """Return a cluster with a subject and a schema for each name."""
    world = cluster()
    for name in names:
        register(world, name, name)
    return world


def purge(world, subject, *numbers):
    for permanent in (False, True):
        assert not delete(world, subject, *numbers, permanent=permanent).refusal


def deploy(world):
    """Register the schemas of an application, and return the cluster."""
    for subject, text in (("orders-value", "old"), ("orders-value", "new"), ("fees", "fee")):
        register(world, subject, text)
    return world


def live(world):
    """Return the numbers and ids of each subject's live versions."""
    return {name: [at[:2] for at in one.live] for name, one in world.image.schemas.subjects.items() if one.live}


@pytest.fixture
def backup(tmp_path):
    """Saves a cluster with the topic `orders`, and returns the function that restores it."""

    async def save(source, *values, key=None, is_kafka=False, commands=None):
        place, cutter, last = BackupRepository(str(tmp_path)), BackupSegmentBuilder(), len(values) - 1
        payload = build([NewRecord(key, value, 7) for value in values]).SerializeToString()
        batch = {"kafka_batch": to_kafka(payload, last).run()} if is_kafka else {"batch": payload}
        cutter.add(data_pb2.StoredBatch(last_offset=last, **batch))
        entries = RestoreMetadataRequest(entries=map(encode, commands or commands_of(source.image))).SerializeToString()
        await place.store.write(METADATA + name_of(entries), entries)
        manifest = replace(await write_backup(place, NEW, {"orders": [[cutter.finish()]]}), metadata=name_of(entries))
        manifest = replace(manifest, topics=(replace(manifest.topics[0], topic_id=ORDERS_ID.hex()),))

        async def restore(target, options=WHOLE, *, validate_only=False):
            job = RestoreJob(target, place, ByteRateLimiter(None), lambda: 0.0)
            await job.run(manifest, options, validate_only=validate_only)
            return job.result

        return restore

    return save


async def check_refused(restore, target, options, text, error=BackupError):
    before = target.world.image, dict(target.restoring)
    for validate_only in (True, False):
        with pytest.raises(error, match=text) as raised:
            await restore(target, options, validate_only=validate_only)
        assert "delete" not in str(raised.value)
    assert (target.world.image, target.restoring) == before


# ---- schemas


@ALL_WAYS
@pytest.mark.parametrize("is_kafka", [False, True])
@pytest.mark.parametrize(("key", "value"), [(None, head_of(1) + b"x"), (head_of(1), b"x")], ids=["value", "key"])
async def test_an_id_that_names_another_schema_is_refused(backup, options, is_kafka, key, value):
    restore = await backup(registry("ab"), b"no schema", None, value, key=key, is_kafka=is_kafka)
    target = Target(registry("ba"))
    await check_refused(restore, target, options, "schema id 1 of topic orders is another schema here")
    assert (await restore(target, replace(options, ignores_schema_ids=True))).records == 3


@ALL_WAYS
@pytest.mark.parametrize(
    "values", [[b"text"], [head_of(3)], [(5).to_bytes(8), (2**24).to_bytes(8)]], ids=["text", "same id", "numbers"]
)
async def test_records_that_name_no_such_id_are_restored(backup, options, values):
    restore = await backup(registry("abc"), *values)
    assert (await restore(Target(registry("bac")), options)).records == len(values)


async def test_the_values_of_a_topic_with_a_subject_are_never_taken_for_numbers(backup):
    restore = await backup(registry(["orders-value"]), (5).to_bytes(8), (2**24).to_bytes(8))
    await check_refused(restore, Target(registry("x")), SOME, "is another schema here")


async def test_the_same_text_with_other_references_is_another_schema(backup):
    source, target = cluster(), cluster()
    for world, text in ((source, "cents"), (target, "dollars")):
        register(world, "money", text)
        register(world, "order", "order", ("money", 1))
    await check_refused(await backup(source, head_of(2)), Target(target), SOME, "id 2 .* is another schema")


async def test_a_registry_that_does_not_fit_is_refused_before_any_of_it_is_added(backup):
    target = registry("xy")
    for permanent in (False, True):
        delete(target, "x", permanent=permanent)
    restore = await backup(registry("ab"), b"text")
    await check_refused(restore, Target(target), WHOLE, "another schema has id 2", InvalidRequestError)


async def test_an_id_that_the_cluster_would_give_out_later_is_refused_unless_its_schema_can_come(backup):
    restore = await backup(registry("ab"), head_of(2))
    await check_refused(restore, Target(registry("b")), SOME, "conflicts with a version here")
    mirrored = cluster()
    mirrored.do(configure_schemas={"mirror": {"lock": True}})
    await check_refused(restore, Target(mirrored), SOME, "would be given to another schema")


@pytest.mark.parametrize("garbage", [[b"??????"], [head_of(1) + b"y", bytes(6)]], ids=["text", "zeros"])
async def test_a_garbage_value_does_not_hide_the_ids_of_the_others(backup, garbage):
    restore = await backup(registry("a"), head_of(1) + b"x", *garbage)
    await check_refused(restore, Target(registry("x")), SOME, "is another schema here")


@pytest.mark.parametrize("options", [WHOLE, SOME, replace(WHOLE, forces_access=True)], ids=["whole", "some", "forced"])
async def test_an_id_that_the_clusters_own_records_may_have_gets_no_other_schema(backup, options):
    restore, target = await backup(registry("a"), head_of(1)), Target(registry("x"), OWN_TOPIC)
    purge(target.world, "x")
    await check_refused(restore, target, options, "id 1 of topic orders may be another schema")
    await restore(target, replace(options, ignores_schema_ids=True, forces_access=False))
    assert not target.world.image.schemas.schemas
    target = Target(registry("x"))
    purge(target.world, "x")
    await restore(target, options)
    assert live(target.world) == {"a": [(1, 1)]}


@pytest.mark.parametrize("options", [SOME, NO_METADATA], ids=["some", "bare"])
@pytest.mark.parametrize("is_deployed", [False, True])
async def test_the_application_and_the_other_topics_can_follow_the_urgent_ones(backup, options, is_deployed):
    source, target = deploy(cluster()), Target()
    restore = await backup(source, head_of(2))
    await restore(target, options)
    assert live(target.world) == (live(source) if options is SOME else {})
    assert target.world.image.schemas.schema_ids == source.image.schemas.schema_ids
    if is_deployed:
        assert live(deploy(target.world)) == live(source)
    await restore(target, REST)
    assert live(target.world) == live(source)


@pytest.mark.parametrize(("options", "is_whole"), [(SOME, False), (NO_METADATA, True)], ids=["some", "bare"])
async def test_records_whose_schema_cannot_come_along_are_not_whole(backup, options, is_whole):
    target = Target(registry(["orders-value"]), {"orders": ORDERS_ID, **OWN_TOPIC})
    restore = await backup(target.world, head_of(1))
    target.delete_topic("orders")
    purge(target.world, "orders-value")
    target.lineages["fees"] = NO_LINEAGE.continued(b"x" * 16, [1])
    result = await restore(target, options)
    assert "topic orders has records with schema 1, which is not restored" in result.notes
    assert result.is_whole == is_whole


@pytest.mark.parametrize("earlier", [NO_LINEAGE, NO_LINEAGE.continued(ORDERS_ID, [1])], ids=["stranger", "clone"])
async def test_an_id_that_a_foreign_topic_may_have_gets_its_schema_back_only_by_force(backup, earlier):
    target = Target(registry(["orders-value"]), {"orders": ORDERS_ID, **OWN_TOPIC})
    restore = await backup(target.world, head_of(1))
    target.delete_topic("orders")
    purge(target.world, "orders-value")
    target.lineages["fees"] = earlier.continued(b"x" * 16, [1])
    await check_refused(restore, target, WHOLE, "may be another schema")
    await restore(target, replace(WHOLE, forces_access=True, ignores_schema_ids=True))
    assert live(target.world) == {"orders-value": [(1, 1)]}


async def test_a_registry_with_schemas_of_its_own_gets_only_the_subjects_that_the_records_need(backup):
    source, target = registry("zab"), Target(registry("x"), OWN_TOPIC)
    register(source, "c", "c", ("a", 1))
    await (await backup(source, head_of(4)))(target, SOME)
    assert live(target.world) == {"x": [(1, 1)], "a": [(1, 2)], "c": [(1, 4)]}
    assert register(target.world, "b", "b").schema_id == 3


async def test_a_restore_that_is_interrupted_between_two_schemas_has_skipped_no_id(backup):
    source, target = registry("cba"), Target(topics=OWN_TOPIC)
    restore = await backup(source, head_of(1))
    added = (await restore(target, validate_only=True)).added["schemas"]
    assert added == [f"version 1 of subject {name!r} (schema {at})" for at, name in enumerate("cba", 1)]


@pytest.mark.parametrize(
    "options", [RENAMED, WHOLE, replace(WHOLE, forces_access=True)], ids=["copy", "whole", "forced"]
)
@pytest.mark.parametrize("value", [b"text", head_of(2)], ids=["unused", "used"])
async def test_a_version_that_was_deleted_for_good_does_not_become_the_latest_again(backup, options, value):
    target = Target(deploy(cluster()), {"orders": ORDERS_ID, **OWN_TOPIC})
    restore = await backup(target.world, value)
    purge(target.world, "orders-value", 2)
    target.delete_topic("orders")
    before = live(target.world)
    for one in (options, REST):
        await restore(target, one)
        assert live(target.world) == before
        assert (2 in target.world.image.schemas.schemas) == (value != b"text")


async def test_a_deleted_version_that_a_needed_schema_refers_to_stays_deleted(backup):
    target = Target(deploy(cluster()), {"orders": ORDERS_ID})
    register(target.world, "c", "c", ("orders-value", 2))
    restore = await backup(target.world, head_of(4))
    purge(target.world, "c")
    purge(target.world, "orders-value", 2)
    before = live(target.world)
    await restore(target, RENAMED)
    assert (live(target.world), sorted(target.world.image.schemas.schemas)) == (before, [1, 2, 3, 4])


@pytest.mark.parametrize("length", [1, 2000])
def test_restores_and_mirrors_archive_in_one_subject(length):
    assert archive_of("s" * length) == replaced_subject("s" * length)


@pytest.mark.parametrize("options", [WHOLE, SOME], ids=["whole", "some"])
async def test_the_id_of_a_schema_that_was_deleted_for_good_never_names_another(backup, options):
    source, target = registry("a"), Target()
    for permanent in (False, True):
        delete(source, "a", permanent=permanent)
    restore = await backup(source, head_of(1))
    await check_refused(restore, Target(registry("x")), options, "is another schema here")
    await restore(target, options)
    assert register(target.world, "x", "x").schema_id == 2


@pytest.mark.parametrize(("options", "present"), [(WHOLE, ""), (SOME, "abc")], ids=["new", "same"])
async def test_records_are_not_searched_if_the_registries_agree(backup, monkeypatch, options, present):
    monkeypatch.setattr(BackupReader, "schema_ids", lambda *_: pytest.fail("the records were searched"))
    restore = await backup(registry("ab"), head_of(1))
    assert (await restore(Target(registry(present)), options)).records == 1


# ---- users, ACLs, quotas and counters


@pytest.fixture
def source():
    world = registry("a")
    users(world, user("eve", tokens=["t"]))
    acls(world, [acl("User:eve", 3)])
    quotas(world, quota(user="eve", producer_byte_rate=1))
    world.do(allocate_producer_ids={"count": 10})
    return world


@pytest.mark.parametrize("past", ["urgent topics", "a topic", "a deleted topic", "a namesake", "a revoked token"])
async def test_a_new_cluster_gets_the_users_once_whatever_topics_it_has_had(backup, source, past):
    restore, target = await backup(source, b"x"), Target(topics=() if past == "urgent topics" else OWN_TOPIC)
    if past == "urgent topics":
        await restore(target, SOME)
    elif past == "a deleted topic":
        target.delete_topic("fees")
    elif past == "a namesake":
        target = Target(topics={"orders": b"c" * 16})
    elif past == "a revoked token":
        users(target.world, user("eve", tokens=["t", "first"]))
        target.world.do(alter_users={"changes": [{"name": "eve", "removed_tokens": ["first"]}]})
    target.world.do(allocate_producer_ids={"count": 1000})
    await restore(target, REST)
    assert content(target.world.image) == content(source.image)
    target.world.do(alter_users={"changes": [{"name": "eve", "delete": True}]})
    for _ in range(2):
        assert (await restore(target, REST)).left_out == {"users": ["eve"]}
        assert not target.world.image.access.users
        target.delete_topic("orders")


def without_eve(world):
    world.do(alter_users={"changes": [{"name": "eve", "delete": True}]})
    return world


def upgraded_cluster():
    world = cluster(HISTORY_LEVEL - 1)
    world.supported_level = HISTORY_LEVEL
    for node_id in world.image.nodes:
        world.register(node_id)
    world.do(raise_feature_level={"feature_level": HISTORY_LEVEL})
    return world


def before_0_19(world):
    """Return the entries as older nodes give them."""
    return list(commands_of(replace(world.image, cluster_uuid="")))


@pytest.mark.parametrize("past", ["a topic", "a deleted topic", "a producer"])
async def test_a_cluster_of_an_earlier_version_gets_rights_only_on_request_once_it_is_used(backup, source, past):
    target = Target(upgraded_cluster(), () if past == "a producer" else OWN_TOPIC)
    if past == "a deleted topic":
        target.delete_topic("fees")
    elif past == "a producer":
        target.world.do(allocate_producer_ids={"count": 1})
    assert (await (await backup(source, b"x"))(target)).left_out["users"] == ["eve"]


async def test_a_cluster_of_an_earlier_version_that_was_never_used_gets_the_users(backup, source):
    target = Target(upgraded_cluster())
    await (await backup(source, b"x"))(target)
    assert content(target.world.image) == content(source.image)


async def test_a_second_site_gets_rights_only_on_request_also_when_its_copies_are_gone(backup, source):
    restore, target = await backup(source, b"x"), Target()
    copy = {"topic_id": id16("copy"), "name": "orders", "config": {"min_insync_replicas": 1, "mirror": "main"}}
    assert not target.world.do(create_topic={**copy, "partitions": [placement((1,))]}).refusal
    assert not target.world.do(delete_topic={"topic_id": id16("copy")}).refusal
    assert (await restore(target)).left_out["users"] == ["eve"]
    assert not target.world.image.access.acls


@pytest.mark.parametrize("is_first_old", [False, True])
@pytest.mark.parametrize("is_second_old", [False, True])
@pytest.mark.parametrize("generations", [1, 2])
async def test_an_older_backup_revives_nobody_whom_an_origin_has_deleted(
    backup, source, is_first_old, is_second_old, generations
):
    older = before_0_19(source) if is_second_old else list(commands_of(source.image))
    world = without_eve(source)
    for _ in range(generations):
        target = Target()
        await (await backup(world, b"x", commands=is_first_old and before_0_19(world)))(target)
        world = target.world
    assert (await (await backup(None, b"x", commands=older))(Target(world))).left_out == {"users": ["eve"]}


async def test_a_user_who_is_deleted_after_an_interrupted_restore_stays_deleted(backup, source):
    restore, target = await backup(source, b"x"), Target()
    target.requests = 5
    with pytest.raises(ConnectionError):
        await restore(target)
    without_eve(target.world)
    target.requests = 1000
    assert (await restore(target)).left_out == {"users": ["eve"]}


async def test_the_backups_of_two_unrelated_clusters_both_bring_their_users(backup, source):
    other, target = cluster(), Target()
    users(other, user("bob"))
    for world in (source, other):
        await (await backup(world, b"x"))(target)
        target.delete_topic("orders")
    assert sorted(target.world.image.access.users) == ["bob", "eve"]


@pytest.mark.parametrize(("subject", "name"), [("a", "subject 'a'"), ("", "all subjects")])
async def test_a_rule_for_schemas_that_was_removed_comes_back_only_on_request(backup, source, subject, name):
    configure(source, subject, compatibility=1)
    restore, before = await backup(source, b"x"), content(source.image)
    new = Target()
    await restore(new)
    for target in (Target(source), new):
        assert content(target.world.image) == before
        configure(target.world, subject, compatibility=0)
        assert (await restore(target, REST)).left_out == {"schemas": [f"the rules of {name}"]}
        assert content(target.world.image) != before
        await restore(target, replace(REST, forces_access=True))
        assert content(target.world.image) == before


async def test_a_topic_gets_the_acls_that_deny_it_under_any_name(backup, source):
    acls(source, [acl("User:eve", 3, "ord", prefixed=True, denies=True), acl("User:bob", 3, denies=True)])
    restore, target = await backup(source, b"x"), Target(topics={"orders": ORDERS_ID, **OWN_TOPIC})
    target.delete_topic("orders")
    copy, expected = RENAMED.renames["orders"], set()
    for options, added in ((WHOLE, {("eve", "ord"), ("bob", "orders")}), (RENAMED, {("eve", copy), ("bob", copy)})):
        await restore(target, options)
        expected |= {(f"User:{user}", name, True) for user, name in added}
        assert {(one.principal, one.resource_name, one.denies) for one in target.world.image.access.acls} == expected


@pytest.mark.parametrize("sign", ["its topic", "its deleted topic"])
async def test_the_cluster_of_the_backup_gets_rights_only_on_request(backup, source, sign):
    restore, target = await backup(source, b"x"), Target(topics={"orders": ORDERS_ID})
    if sign != "its topic":
        target.delete_topic("orders")
    target.world.do(allocate_producer_ids={"count": 10})
    left_out = (await restore(target, REST)).left_out
    image = target.world.image
    assert (image.access.users, image.access.acls, image.quotas) == ({}, frozenset(), {})
    assert (left_out["users"], left_out["quotas"], len(left_out["acls"])) == (["eve"], ["user 'eve'"], 1)
    added = (await restore(target, replace(WHOLE, skips_existing=True, forces_access=True))).added
    assert {key: names for key, names in added.items() if names} == left_out
    assert content(target.world.image) == content(source.image)


@pytest.mark.parametrize("requests", range(7))
async def test_a_new_cluster_gets_everything_wherever_it_is_interrupted(backup, source, requests):
    restore, target = await backup(source, b"x"), Target()
    target.requests, target.requests_left = requests, 0
    with pytest.raises(ConnectionError):
        await restore(target)
    target.requests = target.requests_left = 1000
    assert (await restore(target)).notes == []
    assert content(target.world.image) == content(source.image)
    assert target.world.image.next_producer_id == 10


async def test_the_producer_ids_of_an_earlier_version_take_one_commit(backup):
    restore = await backup(None, b"x", commands=[MetadataCommand(allocate_producer_ids={"count": 1_000_000})] * 401)
    target = Target()
    before = target.world.index
    await restore(target)
    assert (target.world.index - before, target.world.image.next_producer_id) == (1, 401_000_000)


# ---- quotas of prefixes


@pytest.fixture
def limited():
    """A cluster that has more schemas than its lowered quota allows."""
    world = deploy(cluster())
    limit_prefix(world, "orders", schema_versions=1, stored_bytes=10)
    limit_prefix(world, "shop.", groups=5)
    note_usage(world, ("orders", "stored_bytes", 12))
    return world


def limits(target):
    return {prefix: quota.limits for prefix, quota in target.world.image.prefix_quotas.items()}


async def test_a_new_cluster_gets_the_limits_of_prefixes_but_not_their_usage(backup, limited):
    restore, target = await backup(limited, b"x"), Target(cluster())
    assert (await restore(target, validate_only=True)).added["prefix_quotas"] == ["orders", "shop."]
    assert limits(target) == {}
    assert (await restore(target)).notes == []
    assert limits(target) == {"orders": {"schema_versions": 1, "stored_bytes": 10}, "shop.": {"groups": 5}}
    assert target.world.image.prefix_quotas["orders"].noted == {}


async def test_the_quotas_of_the_cluster_stay_and_refuse_no_schema(backup, limited):
    restore, target = await backup(limited, b"x"), Target(cluster())
    limit_prefix(target.world, "orders", schema_versions=0)
    limit_prefix(target.world, "shop.eu.", groups=1)
    for validate_only in (True, False):
        result = await restore(target, validate_only=validate_only)
        assert result.added["prefix_quotas"] == []
        assert [note.removesuffix(": exists, and stays as it is") for note in result.notes] == [
            "quota of prefix 'orders'",
            "quota of prefix 'shop.eu.', which keeps out the overlapping 'shop.'",
        ]
    assert limits(target) == {"orders": {"schema_versions": 0}, "shop.eu.": {"groups": 1}}
    assert live(target.world) == live(limited)


async def test_a_removed_quota_comes_back_only_on_request(backup, limited):
    restore, target = await backup(limited, b"x"), Target(cluster())
    limit_prefix(target.world, "shop.", groups=5)
    limit_prefix(target.world, "shop.", "groups")
    assert ((await restore(target)).left_out, limits(target)) == ({"prefix_quotas": ["orders", "shop."]}, {})
    await restore(target, replace(REST, forces_access=True))
    assert sorted(limits(target)) == ["orders", "shop."]
