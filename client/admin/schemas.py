"""The part of `Admin` for the built-in schema registry: its types, and its requests, which any broker can answer."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.checks import one_of
from penstock.client.schemas.codec import Format
from penstock.client.schemas.registry import NAMES, SchemaRegistryClient
from penstock.client.schemas.schema import Schema, text_of
from penstock.protocol.schemas.levels import DEFAULT_COMPATIBILITY
from penstock.v1 import schema_service_pb2 as pb

type Compatibility = Literal[
    "none", "backward", "backward_transitive", "forward", "forward_transitive", "full", "full_transitive"
]
"""A compatibility level, which says what a new version of a schema may change. See docs/schemas.md."""


@dataclass(frozen=True, slots=True)
class SchemaReference:
    """A reference from one schema to another. `name` is what the referring schema calls the other one."""

    name: str
    subject: str
    version: int


@dataclass(frozen=True, slots=True)
class SubjectVersion:
    """A version of a subject, without its text."""

    version: int
    id: int
    """The schema's id. It is the same in all subjects that have this schema."""
    format: Format
    deleted: bool = False


@dataclass(frozen=True, slots=True)
class SchemaVersion:
    """A version of a subject with its schema."""

    subject: str
    version: int
    id: int
    """See SubjectVersion."""
    format: Format
    text: str
    references: Sequence[SchemaReference] = ()
    deleted: bool = False


@dataclass(frozen=True, slots=True)
class SubjectDescription:
    """A subject: the versions of one schema. `<topic>-value` has those of a topic's values."""

    subject: str
    versions: Sequence[SubjectVersion]
    compatibility: Compatibility
    own_compatibility: bool
    """Whether the subject has a level of its own. Otherwise it is that of the cluster."""


@dataclass(frozen=True, slots=True)
class SubjectList:
    """A list of subjects, sorted by name."""

    subjects: Sequence[SubjectDescription]
    compatibility: Compatibility
    """The cluster's level, which applies to subjects that have none of their own."""


@dataclass(frozen=True, slots=True)
class SchemaProblem:
    """Why a schema is not compatible with a version."""

    version: int
    direction: Literal["backward", "forward"]
    """"backward": the schema cannot read what that version wrote. "forward": that version cannot read what the schema
    writes."""
    path: str
    """The field, such as `order.customer.id`. It is empty if the problem concerns the schema as a whole."""
    rule: str
    """A short name for the rule that is broken, as `field_without_default`."""
    message: str


@dataclass(frozen=True, slots=True)
class SchemaCheck:
    """Whether a schema can be registered."""

    problems: Sequence[SchemaProblem]
    """Empty if the schema can be registered."""
    compatibility: Compatibility
    """The level that was applied."""

    @property
    def is_compatible(self) -> bool:
        """Whether the schema can be registered."""
        return not self.problems


LEVELS: dict[Compatibility, pb.Compatibility.ValueType] = {
    "none": pb.COMPATIBILITY_NONE,
    "backward": pb.COMPATIBILITY_BACKWARD,
    "backward_transitive": pb.COMPATIBILITY_BACKWARD_TRANSITIVE,
    "forward": pb.COMPATIBILITY_FORWARD,
    "forward_transitive": pb.COMPATIBILITY_FORWARD_TRANSITIVE,
    "full": pb.COMPATIBILITY_FULL,
    "full_transitive": pb.COMPATIBILITY_FULL_TRANSITIVE,
}
_LEVEL_NAMES: dict[int, Compatibility] = {int(number): name for name, number in LEVELS.items()}


async def register_schema(
    caller: AdminCaller,
    subject: str,
    schema: Any,
    *,
    format_: Format | None,
    references: Sequence[SchemaReference],
    normalize: bool,
) -> SchemaVersion:
    """See `Admin.register_schema`."""
    message = await _message(caller, schema, format_, references, register=True)
    answer = await caller.change(
        lambda c: c.schemas.RegisterSchema,
        pb.RegisterSchemaRequest(subject=subject, schema=message, normalize=normalize),
        pb.RegisterSchemaResponse,
        repeatable=True,
    )
    registered = answer.registered
    registered.schema.text = registered.schema.text or message.text
    return _version(registered)


async def get_schema(
    caller: AdminCaller, subject: str | int, version: int | None, *, include_deleted: bool
) -> SchemaVersion:
    """See `Admin.get_schema`."""
    request = pb.GetSchemaRequest(version=version or 0, include_deleted=include_deleted)
    if isinstance(subject, int):
        request.id = subject
    else:
        request.subject = subject
    return _version((await caller.read(lambda c: c.schemas.GetSchema, request, pb.GetSchemaResponse)).schema)


async def list_subjects(caller: AdminCaller, prefix: str, *, include_deleted: bool) -> SubjectList:
    """See `Admin.list_subjects`."""
    subjects: list[SubjectDescription] = []
    token = ""
    while True:
        answer = await caller.read(
            lambda c: c.schemas.ListSubjects,
            pb.ListSubjectsRequest(
                page_size=PAGE_SIZE, page_token=token, prefix=prefix, include_deleted=include_deleted
            ),
            pb.ListSubjectsResponse,
        )
        cluster_level = _LEVEL_NAMES.get(answer.compatibility) or _LEVEL_NAMES[DEFAULT_COMPATIBILITY]
        subjects += [_subject(one, cluster_level) for one in answer.subjects]
        token = answer.next_page_token
        if not token:
            return SubjectList(tuple(subjects), cluster_level)


async def check_schema(
    caller: AdminCaller,
    subject: str,
    schema: Any,
    *,
    version: int | None,
    format_: Format | None,
    references: Sequence[SchemaReference],
) -> SchemaCheck:
    """See `Admin.check_schema`."""
    message = await _message(caller, schema, format_, references, register=False)
    answer = await caller.read(
        lambda c: c.schemas.CheckSchema,
        pb.CheckSchemaRequest(subject=subject, schema=message, version=version or 0),
        pb.CheckSchemaResponse,
    )
    problems = tuple(
        SchemaProblem(
            one.version,
            "forward" if one.direction == pb.COMPATIBILITY_FORWARD else "backward",
            one.path,
            one.rule,
            one.message,
        )
        for one in answer.incompatibilities
    )
    return SchemaCheck(problems, _LEVEL_NAMES.get(answer.compatibility, "none"))


async def set_compatibility(caller: AdminCaller, subject: str | None, level: Compatibility | None) -> None:
    """See `Admin.set_compatibility`."""
    if level is not None:
        one_of("level", level, LEVELS)
    await caller.change(
        lambda c: c.schemas.SetCompatibility,
        pb.SetCompatibilityRequest(
            subject=subject or "", compatibility=LEVELS[level] if level else pb.COMPATIBILITY_UNSPECIFIED
        ),
        pb.SetCompatibilityResponse,
        repeatable=True,
    )


async def _message(
    caller: AdminCaller, schema: Any, format_: Format | None, references: Sequence[SchemaReference], *, register: bool
) -> pb.Schema:
    """Convert a schema to the API's message. `register` registers the schemas that it uses; else they must exist."""
    if isinstance(schema, (str, Path, Mapping, list)):
        schema_text = text_of(schema, format_)
    else:
        typed_schema = schema if isinstance(schema, Schema) else Schema(schema, format=format_)
        schema_text = typed_schema.codec(typed_schema.format).schema
    message = await SchemaRegistryClient(caller.open_session(), caller.timeout_ms).message(
        schema_text, register=register
    )
    message.references.extend(
        pb.SchemaReference(name=one.name, subject=one.subject, version=one.version) for one in references
    )
    return message


def _version(message: pb.SchemaVersion) -> SchemaVersion:
    references = tuple(SchemaReference(one.name, one.subject, one.version) for one in message.schema.references)
    format_ = NAMES.get(message.schema.type, "avro")
    text = message.schema.text
    return SchemaVersion(message.subject, message.version, message.id, format_, text, references, message.deleted)


def _subject(message: pb.Subject, cluster_level: Compatibility) -> SubjectDescription:
    versions = tuple(
        SubjectVersion(one.version, one.id, NAMES.get(one.type, "avro"), one.deleted) for one in message.versions
    )
    own_level = _LEVEL_NAMES.get(message.compatibility)
    return SubjectDescription(message.subject, versions, own_level or cluster_level, own_level is not None)
