"""Reads and changes the schema registry, for its gRPC API and its Confluent-compatible HTTP API.

A read is answered from this node's metadata. Before it says that something does not exist, it makes sure that the node
has applied everything that was committed, because a record may arrive faster than the metadata with its schema's id.

A new schema is checked here, against this node's metadata. The Raft command that registers it carries the epochs of the
subject and the settings, so the check is repeated if these have changed when the command is applied.

A draft is a schema as a client has sent it. The checker is the process that parses and compares schemas. Its answer's
`former` is what Penstock before 0.15 stored for the same text, if that differs: it counts as the same schema.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from penstock.internal.v1 import controller_pb2, schemas_pb2
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.forwarding import after_write
from penstock.node.process.scheduling import shielded
from penstock.node.schemas.checker import SchemaChecker
from penstock.node.schemas.checking import fingerprint
from penstock.node.schemas.errors import RegistryErrorKind, SchemaRegistryError
from penstock.node.schemas.registry import (
    LATEST,
    CompatibilityTarget,
    SubmittedSchema,
    check_subject,
    check_unlocked,
    check_writable,
    comparisons,
    compatibility_of,
    find_version,
    mode_of,
    named_compatibility,
    resolve,
    task_for,
)
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_SCHEMA_BYTES
from penstock.protocol.printable import shell_word
from penstock.protocol.reasons import Reason
from penstock.raft.errors import OutcomeUnknown, SubmitRefused
from penstock.raft.machine import MAX_COMMAND_BYTES
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.schemas import SchemaInfo, SchemaRegistryImage, SubjectVersionInfo, is_same_content
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import schema_service_pb2 as v1

ATTEMPTS = 20
"""How often a schema is checked again because its subject has changed, before it fails as OVERLOADED."""
BARRIER_S = 5.0
MAX_NAMED_PROBLEMS = 5
"""How many problems the message of a refusal lists."""

_MISSING = {
    RegistryErrorKind.SUBJECT_NOT_DELETED,
    RegistryErrorKind.VERSION_NOT_DELETED,
    RegistryErrorKind.UNKNOWN_SUBJECT,
    RegistryErrorKind.UNKNOWN_VERSION,
    RegistryErrorKind.UNKNOWN_SCHEMA,
    RegistryErrorKind.INVALID_SCHEMA,
}
"""The errors that outdated metadata can cause. An unknown reference is reported as INVALID_SCHEMA."""
_REFUSALS = {
    metadata.REFUSAL_LIMIT: RegistryErrorKind.FULL,
    metadata.REFUSAL_SCHEMA_IN_USE: RegistryErrorKind.IN_USE,
    metadata.REFUSAL_INVALID: RegistryErrorKind.ID_TAKEN,
    metadata.REFUSAL_MALFORMED: RegistryErrorKind.INVALID_SCHEMA,
}


class SchemaControllerClient(Protocol):
    """The part of ControllerClient that the registrar needs."""

    async def alter_schemas(
        self, request: controller_pb2.AlterSchemasRequest, timeout_s: float
    ) -> controller_pb2.AlterSchemasResponse:
        """Change the registry."""
        ...


class VersionedSchema(NamedTuple):
    """A version of a subject, and its schema."""

    version: SubjectVersionInfo
    schema: SchemaInfo


class VersionIncompatibility(NamedTuple):
    """A reason why a new schema is not compatible with an existing version."""

    version: int
    forward: bool
    """Whether the existing version cannot read the new one's data. If False, it is the other way round."""
    path: str
    rule: str
    message: str

    def __str__(self) -> str:
        prefix = f"{self.path}: " if self.path else ""
        return f"version {self.version}: {prefix}{self.message} ({self.rule})"


@dataclass(frozen=True, slots=True)
class SchemaRegistration:
    """A request to add a version."""

    subject: str
    draft: SubmittedSchema
    normalize: bool = False
    schema_id: int = 0
    """The id that an import asks for. 0 means the next free one."""
    version: int = 0
    """The version number that an import asks for. 0 means the next one."""


class IncompatibleVersionError(SchemaRegistryError):
    """The schema may not become the next version."""

    def __init__(self, subject: str, level: int, problems: Sequence[VersionIncompatibility], advice: str = "") -> None:
        name = v1.Compatibility.Name(level).removeprefix("COMPATIBILITY_")  # type: ignore[arg-type]  # one of them
        lines = [str(problem) for problem in problems[:MAX_NAMED_PROBLEMS]]
        more = len(problems) - len(lines)
        text = f"the schema is not {name} compatible with subject {subject!r}: " + "; ".join(lines)
        super().__init__(RegistryErrorKind.INCOMPATIBLE, text + (f"; and {more} more" if more > 0 else "") + advice)
        self.problems = tuple(problems)


class SchemaRegistrar:
    """The schema registry as both APIs use it.

    `is_current` says whether the controller has admitted this node since its start. `barrier` (RaftNode.barrier)
    returns once this node has applied all committed metadata.
    """

    def __init__(
        self,
        view: MetadataCache,
        is_current: Callable[[], bool],
        controller: SchemaControllerClient,
        checker: SchemaChecker,
        barrier: Callable[[float], Awaitable[int]],
    ) -> None:
        self._view = view
        self._is_current = is_current
        self._controller = controller
        self._checker = checker
        self._barrier = barrier
        self._catching_up: asyncio.Task[None] | None = None
        """The barrier that was started last. It may have begun before a new call, which therefore waits for `_next`."""
        self._next: asyncio.Task[None] | None = None

    # ---- reads

    @property
    def registry(self) -> SchemaRegistryImage:
        """The registry as this node knows it. Raises NOT_SERVING."""
        return self.image.schemas

    @property
    def image(self) -> MetadataImage:
        """The metadata as this node knows it. Raises NOT_SERVING."""
        if not self._is_current():
            raise PenstockError(Reason.NOT_SERVING, "this node is starting, and its metadata may be outdated")
        return self._view.image

    async def read[Answer](self, answer: Callable[[SchemaRegistryImage], Answer]) -> Answer:
        """Call `answer` with the registry. If it misses something, catch up with the metadata and call it again."""
        try:
            return answer(self.registry)
        except SchemaRegistryError as error:
            if error.refusal not in _MISSING:
                raise
        await self.catch_up()
        return answer(self.registry)

    async def catch_up(self) -> None:
        """Apply everything that was committed before this call. Calls at the same time share a barrier."""
        if self._next is None:
            self._next = asyncio.get_running_loop().create_task(self._run_barrier(self._catching_up))
        await shielded(self._next)

    async def _run_barrier(self, running: asyncio.Task[None] | None) -> None:
        if running is not None:
            await asyncio.wait({running})
        self._catching_up, self._next = self._next, None
        try:
            await self._barrier(BARRIER_S)
        except (SubmitRefused, OutcomeUnknown) as error:
            text = f"this node cannot tell whether its metadata is complete: {error}"
            raise PenstockError(Reason.METADATA_BEHIND, text) from error

    async def find(self, asked: SchemaRegistration, *, include_deleted: bool = False) -> VersionedSchema | None:
        """Return the version of the subject that has the schema. Raises INVALID_SCHEMA."""
        references = await self.read(lambda registry: resolve(registry, asked.draft))
        registry = self.registry
        found = self._identical(registry, asked, references, include_deleted=include_deleted)
        if found is None:
            answer = await self._run(task_for(registry, asked.draft, references), asked.normalize)
            found = _same(self.registry, asked, answer.schema, answer.former, include_deleted=include_deleted)
        return found

    @staticmethod
    def _identical(
        registry: SchemaRegistryImage,
        registration: SchemaRegistration,
        references: Sequence[metadata.StoredReference],
        *,
        include_deleted: bool,
    ) -> VersionedSchema | None:
        """Find the text as it is, without parsing it: a registered schema is valid."""
        _check_size(registration.draft)
        digest = fingerprint(registration.draft.type, registration.draft.text, references)
        return _same(registry, registration, metadata.StoredSchema(fingerprint=digest), include_deleted=include_deleted)

    async def _run(self, task: schemas_pb2.SchemaTask, normalize: bool = False) -> schemas_pb2.SchemaAnswer:
        task.normalize = normalize
        answer = await self._checker.run(task)
        if answer.failure:
            raise PenstockError(Reason.INTERNAL, answer.failure)
        if answer.invalid:
            raise SchemaRegistryError(RegistryErrorKind.INVALID_SCHEMA, answer.invalid)
        return answer

    async def parse(
        self, registry: SchemaRegistryImage, draft: SubmittedSchema, references: Sequence[metadata.StoredReference]
    ) -> metadata.StoredSchema:
        """Return a schema as it would be stored. Raises SchemaRegistryError."""
        return (await self._run(task_for(registry, draft, references))).schema

    async def serialized(self, schema: SchemaInfo) -> str:
        """Return a Protobuf schema as a FileDescriptorProto in base64, others as their text."""
        if schema.type != v1.SCHEMA_TYPE_PROTOBUF:
            return schema.text
        task = task_for(self.registry, SubmittedSchema(schema.type, schema.text), schema.stored.references)
        task.serialize = True
        return (await self._run(task)).serialized

    async def check(
        self, asked: SchemaRegistration, only: int | None = None
    ) -> tuple[list[VersionIncompatibility], int]:
        """Return what keeps a schema from being registered, and the compatibility level. Raises INVALID_SCHEMA.

        `only`: compare with this version alone, which must exist. LATEST: with the latest one, if there is one.
        If nobody has named a level, LATEST stands for all versions: Confluent's tools ask so before they register.
        """
        _check_size(asked.draft)
        references = await self.read(lambda registry: resolve(registry, asked.draft))
        level = compatibility_of(self.registry, asked.subject)
        if only == LATEST and not named_compatibility(self.registry, asked.subject):
            only = None
        if only is None and await self.find(asked) is not None:  # to register it again would succeed
            return [], level
        try:
            targets = await self.read(lambda registry: comparisons(registry, asked.subject, level, only))
        except SchemaRegistryError as error:
            if only != LATEST or error.refusal is not RegistryErrorKind.UNKNOWN_SUBJECT:
                raise
            targets = []
        registry = self.registry
        _check_flaw(await self._run(task_for(registry, asked.draft, references), asked.normalize))
        return await self._compare(registry, asked, references, targets), level

    async def _compare(
        self,
        registry: SchemaRegistryImage,
        asked: SchemaRegistration,
        references: Sequence[metadata.StoredReference],
        targets: Sequence[CompatibilityTarget],
    ) -> list[VersionIncompatibility]:
        """Compare a schema with versions, in as many tasks as that takes, until one of them finds problems."""
        while targets:
            task = task_for(registry, asked.draft, references, targets)
            if problems := _incompatibilities(await self._run(task, asked.normalize), targets):
                return problems
            targets = targets[len(task.comparisons) :]
        return []

    # ---- changes

    async def register(self, asked: SchemaRegistration, timeout_s: float) -> VersionedSchema:
        """Add a version to a subject, unless it has the schema. It may be repeated. Raises SchemaRegistryError."""
        check_subject(asked.subject)
        for attempt in range(ATTEMPTS):
            with after_write(may_have_written=attempt > 0):  # STALE may be the answer to a retry
                found = await self._propose(asked, timeout_s)
            if found is not None and asked.schema_id not in {0, found.version.schema_id}:
                text = f"subject {asked.subject!r} has the schema with id {found.version.schema_id}"
                raise SchemaRegistryError(RegistryErrorKind.ID_TAKEN, text)
            if found is not None:
                return found
        raise PenstockError(
            Reason.OVERLOADED, f"subject {asked.subject!r} changed {ATTEMPTS} times meanwhile; try again"
        )

    async def _propose(self, registration: SchemaRegistration, timeout_s: float) -> VersionedSchema | None:
        """Check the schema and submit it. None: the subject has changed meanwhile."""
        references = await self.read(lambda registry: resolve(registry, registration.draft))
        registry = self.registry
        existing = self._identical(registry, registration, references, include_deleted=False)
        if existing is not None:
            return existing
        answer = await self._run(task_for(registry, registration.draft, references), registration.normalize)
        existing = _same(registry, registration, answer.schema, answer.former)
        if existing is not None:
            return existing
        if not registration.schema_id:
            _check_flaw(answer)
        await self._check_allowed(registry, registration, references)
        subject_info = registry.subjects.get(registration.subject)
        command = metadata.RegisterSchema(
            subject=registration.subject,
            schema=answer.schema,
            subject_epoch=subject_info.subject_epoch if subject_info is not None else 0,
            config_epoch=registry.config_epoch,
            schema_id=registration.schema_id,
            version=registration.version,
        )
        if command.ByteSize() > MAX_COMMAND_BYTES - 1024:  # Raft adds up to this much around a command
            raise SchemaRegistryError(
                RegistryErrorKind.TOO_LARGE, "the schema is too large, even when it is compressed"
            )
        result = await self.alter(controller_pb2.AlterSchemasRequest(register=command), timeout_s)
        if result is None:
            return None
        schema = self.registry.schemas.get(result.schema_id)
        if schema is None:  # the wait for the metadata has timed out, or the schema was deleted since
            text = f"the schema was registered with id {result.schema_id}, but this node does not show it; try again"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text)
        return VersionedSchema(SubjectVersionInfo(result.schema_version, result.schema_id), schema)

    async def _check_allowed(
        self,
        registry: SchemaRegistryImage,
        registration: SchemaRegistration,
        references: Sequence[metadata.StoredReference],
    ) -> None:
        """Check mode and compatibility. An import copies what another registry has checked."""
        check_unlocked(registry, registration.subject)
        check_writable(registry, registration.subject)
        is_import = mode_of(registry, registration.subject) == metadata.SCHEMA_MODE_IMPORT
        if is_import != bool(registration.schema_id):
            text = "an id can be chosen in mode IMPORT, and must be chosen there"
            raise SchemaRegistryError(RegistryErrorKind.READ_ONLY, f"subject {registration.subject!r}: {text}")
        level = compatibility_of(registry, registration.subject)
        targets = comparisons(registry, registration.subject, level)
        if is_import or not (problems := await self._compare(registry, registration, references, targets)):
            return
        reads_latest = problems[0].version != targets[0].version.version
        is_by_default = reads_latest and not named_compatibility(registry, registration.subject)
        advice = _older_versions_advice(registration.subject) if is_by_default else ""
        raise IncompatibleVersionError(registration.subject, level, problems, advice)

    async def delete(
        self, subject: str, versions: Sequence[SubjectVersionInfo], timeout_s: float, *, permanent: bool = False
    ) -> None:
        """Delete versions, or delete them for good. Raises SchemaRegistryError."""
        check_writable(self.registry, subject)
        command = metadata.DeleteSchemas(
            subject=subject,
            versions=[version.version for version in versions],
            schema_ids=[version.schema_id for version in versions],
            permanent=permanent,
        )
        await self.alter(controller_pb2.AlterSchemasRequest(delete=command), timeout_s)

    async def configure(self, command: metadata.ConfigureSchemas, timeout_s: float) -> None:
        """Set compatibility or mode of a subject, or of the registry. Raises SchemaRegistryError."""
        if command.subject:
            check_subject(command.subject)
        await self.alter(controller_pb2.AlterSchemasRequest(configure=command), timeout_s)

    async def alter(
        self, request: controller_pb2.AlterSchemasRequest, timeout_s: float
    ) -> metadata.MetadataResult | None:
        """Submit a change and wait until this node has applied it. None: it was decided on outdated metadata."""
        response = await self._controller.alter_schemas(request, timeout_s)
        with contextlib.suppress(TimeoutError):
            await self._view.wait_for(response.metadata_version, timeout_s)
        result = response.result
        if result.refusal == metadata.REFUSAL_STALE:
            return None
        if result.refusal == metadata.REFUSAL_UNSPECIFIED:
            return result
        refusal = _REFUSALS.get(result.refusal)
        if refusal is None:
            raise PenstockError(Reason.INTERNAL, result.detail)
        raise SchemaRegistryError(refusal, result.detail)


def _older_versions_advice(subject: str) -> str:
    command = f"penstock schema set-compatibility backward --subject={shell_word(subject)}"
    return f". It does read the latest version. If no consumer will read the older records with it, run `{command}`"


def _check_size(draft: SubmittedSchema) -> None:
    size = len(draft.text.encode())
    if size > MAX_SCHEMA_BYTES:
        raise SchemaRegistryError(
            RegistryErrorKind.TOO_LARGE, f"the schema has {size} bytes, {MAX_SCHEMA_BYTES} are allowed"
        )
    if not draft.text.strip():
        raise SchemaRegistryError(RegistryErrorKind.INVALID_SCHEMA, "the schema is empty")


def _check_flaw(answer: schemas_pb2.SchemaAnswer) -> None:
    """Refuse a schema that parses, but is too faulty to be registered anew. Only an import may add such a schema."""
    if answer.flaw:
        raise SchemaRegistryError(RegistryErrorKind.INVALID_SCHEMA, answer.flaw)


def _same(
    registry: SchemaRegistryImage,
    registration: SchemaRegistration,
    *forms: metadata.StoredSchema,
    include_deleted: bool = False,
) -> VersionedSchema | None:
    """Return the subject's latest version that equals one of `forms`; with `normalize`, also after normalizing."""

    def same(schema: SchemaInfo) -> bool:
        is_equal = any(is_same_content(schema.fingerprint, one.fingerprint) for one in forms)
        return is_equal or (registration.normalize and any(schema.normalized == one.normalized for one in forms))

    version = find_version(registry, registration.subject, same, include_deleted=include_deleted)
    return VersionedSchema(version, registry.schemas[version.schema_id]) if version is not None else None


def _incompatibilities(
    answer: schemas_pb2.SchemaAnswer, targets: Sequence[CompatibilityTarget]
) -> list[VersionIncompatibility]:
    return [
        VersionIncompatibility(targets[p.comparison].version.version, p.forward, p.path, p.rule, p.message)
        for p in answer.problems
    ]
