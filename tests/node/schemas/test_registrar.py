"""The registry of a node: ids, compatibility, references, and changes that come between check and command."""

import asyncio
import gc

import pytest

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.schemas import registry
from penstock.node.schemas.errors import RegistryErrorKind, SchemaRegistryError
from penstock.node.schemas.registrar import SchemaRegistration
from penstock.node.schemas.registry import SubmittedSchema, UnresolvedSchemaReference, to_delete, version_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.errors import OutcomeUnknown, SubmitRefused
from penstock.v1 import schema_service_pb2 as v1
from tests.node.schemas.schema_node import INT, LONG, STRING, SchemaNode, record


@pytest.fixture
def node() -> SchemaNode:
    return SchemaNode()


async def refusal(
    node: SchemaNode, subject: str, text: str, *uses: tuple[str, str, int], **options: object
) -> SchemaRegistryError:
    with pytest.raises(SchemaRegistryError) as caught:
        await node.register(subject, text, *uses, **options)
    return caught.value


async def test_a_schema_that_is_registered_again_keeps_its_id_whatever_its_spaces(node: SchemaNode) -> None:
    assert await node.register("a", record("x")) == (1, 1)
    assert await node.register("a", record("x").replace(",", " ,\n ")) == (1, 1)
    assert await node.register("b", record("x")) == (1, 1)


async def test_a_known_text_is_found_without_reading_it(node: SchemaNode) -> None:
    await node.register("a", record("x"))
    before = node.tasks
    await node.register("a", node.world.image.schemas.schemas[1].text)
    assert node.tasks == before


async def test_a_refusal_names_subject_version_field_and_rule(node: SchemaNode) -> None:
    await node.register("orders", record("x"))
    error = await refusal(node, "orders", record("x", "total"))
    assert error.refusal is RegistryErrorKind.INCOMPATIBLE
    assert error.reason is Reason.INCOMPATIBLE_SCHEMA
    for part in ("orders", "version 1", "total", "BACKWARD"):
        assert part in error.message
    assert await node.register("orders", record("x", "total=")) == (2, 2)


@pytest.mark.parametrize(
    ("level", "wider", "narrower"),
    [
        (v1.COMPATIBILITY_BACKWARD, True, False),
        (v1.COMPATIBILITY_FORWARD, False, True),
        (v1.COMPATIBILITY_FULL, False, False),
        (v1.COMPATIBILITY_NONE, True, True),
    ],
)
async def test_levels(node: SchemaNode, level: int, wider: bool, narrower: bool) -> None:
    """Who expects a long can read an int, but not the other way round."""
    await node.configure(compatibility=level)
    for subject, old, new, fits in (("wider", INT, LONG, wider), ("narrower", LONG, INT, narrower)):
        await node.register(subject, old)
        if fits:
            assert (await node.register(subject, new))[1] == 2
        else:
            assert (await refusal(node, subject, new)).refusal is RegistryErrorKind.INCOMPATIBLE


async def test_only_transitive_levels_look_at_all_versions(node: SchemaNode) -> None:
    await node.configure(compatibility=v1.COMPATIBILITY_BACKWARD)
    await node.register("a", record("x"))
    await node.register("a", record("x", "y="))
    await node.register("a", record("x", "y"))  # the latest has y, so its readers need no default
    await node.configure("a", compatibility=v1.COMPATIBILITY_BACKWARD_TRANSITIVE)
    error = await refusal(node, "a", record("y"))
    assert "version 1" in error.message
    assert "version 3" not in error.message
    await node.configure("a", compatibility=0)
    assert await node.register("a", record("y")) == (4, 4)


async def test_by_default_a_schema_must_read_all_earlier_versions(node: SchemaNode) -> None:
    await node.register("a", record("x"))
    await node.register("a", record("x", "y="))
    error = await refusal(node, "a", record("x", "y"))
    assert "version 1: y" in error.message
    assert "`penstock schema set-compatibility backward --subject=a`" in error.message
    assert "set-compatibility" not in (await refusal(node, "a", record("x", "z"))).message
    await node.configure("a", compatibility=v1.COMPATIBILITY_BACKWARD)
    assert await node.register("a", record("x", "y")) == (3, 3)


async def test_a_check_with_the_latest_version_agrees_with_the_default_level(node: SchemaNode) -> None:
    await node.register("a", record("x"))
    await node.register("a", record("x", "y="))
    asked = SchemaRegistration("a", SubmittedSchema(v1.SCHEMA_TYPE_AVRO, record("x", "y")))
    assert [problem.version for problem in (await node.registrar.check(asked, only=registry.LATEST))[0]] == [1]
    assert (await node.registrar.check(asked, only=2))[0] == []
    await node.configure("a", compatibility=v1.COMPATIBILITY_BACKWARD_TRANSITIVE)
    assert (await node.registrar.check(asked, only=registry.LATEST))[0] == []  # as in Confluent's registry


async def test_a_version_that_the_former_default_has_let_in_stays_accepted(node: SchemaNode) -> None:
    await node.configure(compatibility=v1.COMPATIBILITY_BACKWARD)
    texts = [record("x"), record("x", "y="), record("x", "y")]
    registered = [await node.register("a", text) for text in texts]
    await node.configure(compatibility=0)
    for text, expected in zip(texts, registered, strict=True):
        assert await node.register("a", f"{text}\n") == expected
        asked = SchemaRegistration("a", SubmittedSchema(v1.SCHEMA_TYPE_AVRO, text))
        assert (await node.registrar.check(asked))[0] == []


async def test_a_protobuf_number_is_not_used_again_with_another_type(node: SchemaNode) -> None:
    async def register(field: str) -> None:
        text = f'syntax = "proto3"; message Payment {{ int64 id = 1; {field} }}'
        await node.registrar.register(SchemaRegistration("a", SubmittedSchema(v1.SCHEMA_TYPE_PROTOBUF, text)), 1.0)

    await register("int64 coupon = 2;")
    await register("")
    with pytest.raises(SchemaRegistryError, match="version 1"):
        await register("sint64 refund = 2;")


@pytest.mark.parametrize(("limit", "value"), [("TASK_SCHEMAS", 2), ("TASK_BYTES", 200)])
async def test_a_long_history_is_compared_in_several_tasks(
    node: SchemaNode, monkeypatch: pytest.MonkeyPatch, limit: str, value: int
) -> None:
    monkeypatch.setattr(registry, limit, value)
    await node.register("a", record("x"))
    for number in range(6):
        await node.register("a", record("x", "y=", f"f{number}="))
    before = node.tasks
    assert "version 1: y" in (await refusal(node, "a", record("x", "y"))).message
    assert node.tasks - before == 1 + 4


async def test_a_version_that_comes_between_check_and_command_is_compared_with(node: SchemaNode) -> None:
    async def another() -> None:
        await node.register("a", record("x", "y"))

    node.before_change.append(another)
    error = await refusal(node, "a", record("x", "z"))
    assert "version 1" in error.message
    node.before_change.append(another)
    assert await node.register("b", record("x")) == (2, 1)


async def test_registrations_at_once_give_each_schema_one_id(node: SchemaNode) -> None:
    await node.configure(compatibility=v1.COMPATIBILITY_NONE)
    texts = [record(f"f{number % 5}") for number in range(20)]
    found = await asyncio.gather(*(node.register("a", text) for text in texts))
    assert len(set(zip(texts, found, strict=True))) == 5
    assert sorted(set(found)) == [(number, number) for number in range(1, 6)]


async def test_normalized_schemas_are_the_same_however_they_are_written(node: SchemaNode) -> None:
    long_form = '{"type":"record","name":"R","fields":[{"name":"x","type":{"type":"string"}}]}'
    assert await node.register("a", long_form, normalize=True) == (1, 1)
    assert await node.register("a", record("x"), normalize=True) == (1, 1)


async def test_references(node: SchemaNode) -> None:
    await node.register("base", record("x", name="Base"))
    use = ("Base", "base", 1)
    order = '{"type":"record","name":"Order","fields":[{"name":"base","type":"Base"}]}'
    assert await node.register("a", order, use) == (2, 1)
    assert await node.register("b", order, ("Base", "base", 0)) == (2, 1)  # 0: the latest
    outer = '{"type":"record","name":"Outer","fields":[{"name":"order","type":"Order"}]}'
    assert await node.register("c", outer, ("Order", "a", 1)) == (3, 1)
    for missing in (("Base", "base", 2), ("Base", "nowhere", 1)):
        error = await refusal(node, "d", order, missing)
        assert error.refusal is RegistryErrorKind.INVALID_SCHEMA
        assert missing[1] in error.message


async def test_references_cannot_use_one_name_for_two_schemas(node: SchemaNode) -> None:
    await node.register("one", record("x", name="Base"))
    await node.register("two", record("y", name="Base"))
    both = ("Base", "one", 1), ("Base", "two", 1)
    assert "Base" in (await refusal(node, "a", '["null","Base"]', *both)).message


async def test_a_schema_that_refers_to_its_own_subject_in_a_circle_is_refused(node: SchemaNode) -> None:
    await node.register("a", record("x", name="A"))
    circle = '{"type":"record","name":"A","fields":[{"name":"x","type":"string"},{"name":"a","type":["null","A"]}]}'
    assert (await refusal(node, "a", circle, ("A", "a", 1))).refusal is RegistryErrorKind.INVALID_SCHEMA


async def test_what_is_missing_is_looked_for_in_complete_metadata(node: SchemaNode) -> None:
    """A record can arrive before the metadata with its schema."""
    behind = node.view.image
    await node.register("a", INT)
    node.view._image = behind  # as on another node that is slow
    assert (await node.registrar.read(lambda registry: version_of(registry, "a"))).version == 1
    assert node.barriers > 0
    with pytest.raises(SchemaRegistryError):
        await node.registrar.read(lambda registry: version_of(registry, "b"))


@pytest.mark.parametrize("number", [None, 1])
async def test_a_slow_node_deletes_for_good_what_another_has_just_deleted(node: SchemaNode, number) -> None:
    await node.register("a", INT)
    behind = node.view.image
    await node.registrar.delete("a", behind.schemas.subjects["a"].versions, 1.0)
    node.view._image = behind
    (version,) = await node.registrar.read(lambda registry: to_delete(registry, "a", number, permanent=True))
    assert version.deleted


@pytest.mark.parametrize("error", [SubmitRefused, OutcomeUnknown])
async def test_without_a_controller_nothing_is_called_missing(
    node: SchemaNode, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    async def barrier(timeout_s: float) -> int:
        raise error("there is no leader")

    monkeypatch.setattr(node.registrar, "_barrier", barrier)
    with pytest.raises(PenstockError) as caught:
        await node.registrar.read(lambda registry: version_of(registry, "b"))
    assert caught.value.reason is Reason.METADATA_BEHIND


async def test_a_read_only_subject_takes_no_schema_and_deletes_none(node: SchemaNode) -> None:
    await node.register("a", INT)
    await node.configure("a", mode=metadata.SCHEMA_MODE_READ_ONLY)
    assert (await refusal(node, "a", LONG)).refusal is RegistryErrorKind.READ_ONLY
    assert await node.register("a", INT) == (1, 1)
    with pytest.raises(SchemaRegistryError, match="read-only"):
        await node.registrar.delete("a", node.world.image.schemas.subjects["a"].versions, 1.0)


async def test_an_import_keeps_ids(node: SchemaNode) -> None:
    assert (await refusal(node, "a", INT, schema_id=100)).refusal is RegistryErrorKind.READ_ONLY
    await node.configure("a", mode=metadata.SCHEMA_MODE_IMPORT)
    assert (await refusal(node, "a", INT)).refusal is RegistryErrorKind.READ_ONLY
    assert await node.register("a", INT, schema_id=100, version=3) == (100, 3)
    assert await node.register("a", STRING, schema_id=90, version=4) == (90, 4)  # no comparison
    assert await node.register("a", INT, schema_id=100, version=3) == (100, 3)
    assert (await refusal(node, "a", INT, schema_id=101)).refusal is RegistryErrorKind.ID_TAKEN
    await node.configure("a", mode=0)
    assert await node.register("b", LONG) == (101, 1)


OLD = [
    record("x").replace('"string"', '"int","default":"none"'),
    record("x", name="com.my-shop.Order"),
    '{"type":"enum","name":"E","symbols":["A-B"]}',
]
"""What registries took before they checked new schemas as they do now."""


@pytest.mark.parametrize("old", OLD)
async def test_an_import_brings_schemas_that_may_no_longer_be_new(node: SchemaNode, old: str) -> None:
    assert (await refusal(node, "a", old)).refusal is RegistryErrorKind.INVALID_SCHEMA
    await node.configure("a", mode=metadata.SCHEMA_MODE_IMPORT)
    assert await node.register("a", old, schema_id=7) == (7, 1)
    await node.configure("a", mode=0)
    assert await node.register("a", old.replace(",", ", ")) == (7, 1)  # producers register what they write with
    assert (await node.registrar.check(SchemaRegistration("a", SubmittedSchema(v1.SCHEMA_TYPE_AVRO, INT))))[0][
        0
    ].rule == "type_mismatch"
    assert await node.register("b", INT, ("old", "a", 1)) == (8, 1)


@pytest.mark.parametrize("subject", ["", "x" * 1001, "a\nb"])
async def test_bad_subjects(node: SchemaNode, subject: str) -> None:
    assert (await refusal(node, subject, INT)).refusal is RegistryErrorKind.INVALID_SUBJECT


@pytest.mark.parametrize("text", ["", " ", "{", '"nothing"', '"' + "x" * 10_000_000 + '"', "[" * 100_000])
async def test_bad_schemas(node: SchemaNode, text: str) -> None:
    assert (await refusal(node, "a", text)).reason is Reason.INVALID_SCHEMA


async def test_check_says_what_would_be_refused_and_changes_nothing(node: SchemaNode) -> None:
    await node.register("a", record("x"))
    before = node.world.image
    asked = SchemaRegistration("a", SubmittedSchema(v1.SCHEMA_TYPE_AVRO, record("y")))
    problems, level = await node.registrar.check(asked)
    assert [(problem.version, problem.forward) for problem in problems] == [(1, False)]
    assert level == v1.COMPATIBILITY_BACKWARD_TRANSITIVE
    assert await node.registrar.check(asked, only=1) == (problems, level)
    unknown = SchemaRegistration("b", SubmittedSchema(v1.SCHEMA_TYPE_AVRO, record("y")))
    assert (await node.registrar.check(unknown))[0] == []
    assert node.world.image is before


async def test_find(node: SchemaNode) -> None:
    await node.register("a", record("x"))
    for text, expected in ((record("x"), 1), (record("x") + "\n", 1), (record("y"), None)):
        found = await node.registrar.find(SchemaRegistration("a", SubmittedSchema(v1.SCHEMA_TYPE_AVRO, text)))
        assert (found and found.version.version) == expected
    missing = SubmittedSchema(v1.SCHEMA_TYPE_AVRO, record("x"), (UnresolvedSchemaReference("n", "s", 1),))
    with pytest.raises(SchemaRegistryError):
        await node.registrar.find(SchemaRegistration("a", missing))


async def test_a_barrier_that_fails_after_its_caller_has_left_logs_no_traceback(node: SchemaNode) -> None:
    began, fails, reports = asyncio.Event(), asyncio.Event(), []

    async def barrier(_: float) -> int:
        began.set()
        await fails.wait()
        raise OutcomeUnknown("no leader")

    asyncio.get_running_loop().set_exception_handler(lambda _, context: reports.append(context["message"]))
    node.registrar._barrier = barrier
    caller = asyncio.create_task(node.registrar.catch_up())
    await began.wait()
    caller.cancel()
    await asyncio.wait([caller])
    fails.set()
    await asyncio.wait([node.registrar._catching_up])
    caller = node.registrar._catching_up = None
    gc.collect()
    assert reports == []
