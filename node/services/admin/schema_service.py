"""SchemaService: the schema registry for gRPC clients. Any node answers."""

from functools import partial

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.guard.access.authorizer import PERMISSIONS, CallerPermissions
from penstock.node.schemas.authorization import check_schema, listed, readable, readable_places
from penstock.node.schemas.errors import RegistryErrorKind, SchemaRegistryError
from penstock.node.schemas.exporting import export_page, version_message
from penstock.node.schemas.importing import SchemaImporter, draft_of
from penstock.node.schemas.registrar import SchemaRegistrar, SchemaRegistration
from penstock.node.schemas.registry import (
    compatibility_of,
    schema_of,
    subject_of,
    to_delete,
    version_of,
)
from penstock.node.services.rpc.paging import page
from penstock.node.services.rpc.status import Context
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.schemas import SchemaInfo, SchemaRegistryImage, SubjectInfo, SubjectVersionInfo
from penstock.v1 import schema_service_pb2 as pb
from penstock.v1 import schema_service_pb2_grpc as services
from penstock.v1.access_service_pb2 import OPERATION_READ, RESOURCE_TYPE_SUBJECT

DEFAULT_TIMEOUT_S = 30.0


class SchemaService(services.SchemaServiceServicer):
    """The gRPC handlers for the schema registry."""

    def __init__(self, registrar: SchemaRegistrar) -> None:
        self._registrar = registrar
        self._importer = SchemaImporter(registrar)

    async def RegisterSchema(self, request: pb.RegisterSchemaRequest, context: Context) -> pb.RegisterSchemaResponse:  # noqa: N802
        """Add a version, unless the subject has the schema."""
        registration = SchemaRegistration(request.subject, draft_of(request.schema), request.normalize)
        versioned = await self._registrar.register(registration, _timeout(context))
        registered = version_message(request.subject, versioned.version, versioned.schema, with_text=False)
        return pb.RegisterSchemaResponse(registered=registered)

    async def FindSchema(self, request: pb.FindSchemaRequest, context: Context) -> pb.FindSchemaResponse:  # noqa: N802
        """Find the version of a subject that has the schema."""
        del context
        registration = SchemaRegistration(request.subject, draft_of(request.schema), request.normalize)
        await self._registrar.read(
            lambda registry: subject_of(registry, request.subject, include_deleted=request.include_deleted)
        )
        versioned = await self._registrar.find(registration, include_deleted=request.include_deleted)
        if versioned is None:
            raise SchemaRegistryError(
                RegistryErrorKind.UNKNOWN_SCHEMA, f"subject {request.subject!r} does not have this schema"
            )
        return pb.FindSchemaResponse(found=version_message(request.subject, versioned.version, versioned.schema))

    async def GetSchema(self, request: pb.GetSchemaRequest, context: Context) -> pb.GetSchemaResponse:  # noqa: N802
        """Return a schema by id, or by subject and version."""
        del context
        permissions = PERMISSIONS.get()
        if request.subject:
            permissions.check(OPERATION_READ, RESOURCE_TYPE_SUBJECT, request.subject)
        subject, version, schema = await self._registrar.read(lambda registry: _asked(registry, request, permissions))
        message = version_message(subject, version, schema, with_text=not request.serialized)
        if request.serialized:
            message.schema.text = await self._registrar.serialized(schema)
        return pb.GetSchemaResponse(schema=message)

    async def ListSubjects(self, request: pb.ListSubjectsRequest, context: Context) -> pb.ListSubjectsResponse:  # noqa: N802
        """List subjects by name, with their versions."""
        del context
        if request.catch_up:
            await self._registrar.catch_up()
        registry, permissions = self._registrar.registry, PERMISSIONS.get()
        names = sorted(
            name
            for name, subject in registry.subjects.items()
            if name.startswith(request.prefix)
            and (subject.versions if request.include_deleted else subject.live)
            and listed(permissions, name)
        )
        page_names, token = page(names, request.page_size, request.page_token)
        return pb.ListSubjectsResponse(
            subjects=[
                _subject_message(registry, registry.subjects[name], request.include_deleted) for name in page_names
            ],
            next_page_token=token,
            compatibility=compatibility_of(registry),  # type: ignore[arg-type]  # an enum's number
        )

    async def CheckSchema(self, request: pb.CheckSchemaRequest, context: Context) -> pb.CheckSchemaResponse:  # noqa: N802
        """Say what keeps a schema from being registered."""
        del context
        registration = SchemaRegistration(request.subject, draft_of(request.schema))
        problems, level = await self._registrar.check(registration, request.version or None)
        return pb.CheckSchemaResponse(
            incompatibilities=[
                pb.Incompatibility(
                    version=problem.version,
                    direction=pb.COMPATIBILITY_FORWARD if problem.forward else pb.COMPATIBILITY_BACKWARD,
                    path=problem.path,
                    rule=problem.rule,
                    message=problem.message,
                )
                for problem in problems
            ],
            compatibility=level,  # type: ignore[arg-type]  # an enum's number
        )

    async def SetCompatibility(  # noqa: N802
        self, request: pb.SetCompatibilityRequest, context: Context
    ) -> pb.SetCompatibilityResponse:
        """Set the compatibility level of a subject, or the default for subjects without their own."""
        if request.compatibility not in pb.Compatibility.values():
            raise PenstockError(Reason.INVALID_ARGUMENT, f"compatibility {request.compatibility} is unknown")
        command = metadata.ConfigureSchemas(subject=request.subject, compatibility=request.compatibility)
        await self._registrar.configure(command, _timeout(context))
        return pb.SetCompatibilityResponse()

    async def DeleteSchemas(self, request: pb.DeleteSchemasRequest, context: Context) -> pb.DeleteSchemasResponse:  # noqa: N802
        """Delete versions of a subject, or delete them for good."""
        number = request.version or None
        versions = await self._registrar.read(
            lambda registry: to_delete(registry, request.subject, number, permanent=request.permanent)
        )
        await self._registrar.delete(request.subject, versions, _timeout(context), permanent=request.permanent)
        return pb.DeleteSchemasResponse(versions=[version.version for version in versions])

    async def ExportSchemas(self, request: pb.ExportSchemasRequest, context: Context) -> pb.ExportSchemasResponse:  # noqa: N802
        """Return the subjects that have changed.

        Catch up first, so that a lagging node omits none (rule 67 of docs/internals/replication-rules.md).
        """
        del context
        await self._registrar.catch_up()
        return export_page(self._registrar.image, request, partial(readable, PERMISSIONS.get()))

    async def ImportSchemas(self, request: pb.ImportSchemasRequest, context: Context) -> pb.ImportSchemasResponse:  # noqa: N802
        """Add versions of another registry with their ids."""
        return await self._importer.run(request, _timeout(context))

    async def ReleaseSchemas(self, request: pb.ReleaseSchemasRequest, context: Context) -> pb.ReleaseSchemasResponse:  # noqa: N802
        """Let the registry assign ids again."""
        del request
        return pb.ReleaseSchemasResponse(was_locked=await self._importer.release(_timeout(context)))


def _asked(
    registry: SchemaRegistryImage, request: pb.GetSchemaRequest, permissions: CallerPermissions
) -> tuple[str, SubjectVersionInfo, SchemaInfo]:
    if request.WhichOneof("of") == "id":
        schema = schema_of(registry, request.id)
        check_schema(permissions, schema)
        return *_first_version(registry, schema, permissions), schema
    if not request.subject:
        raise PenstockError(Reason.INVALID_ARGUMENT, "say which schema: id or subject")
    version = version_of(registry, request.subject, request.version, include_deleted=request.include_deleted)
    return request.subject, version, registry.schemas[version.schema_id]


def _first_version(
    registry: SchemaRegistryImage, schema: SchemaInfo, permissions: CallerPermissions
) -> tuple[str, SubjectVersionInfo]:
    """Return the first version with this schema that the caller may read, preferring one that is not deleted."""
    first = None
    for subject, number in readable_places(permissions, schema):
        version = registry.subjects[subject].version(number)
        if version is not None and not version.deleted:
            return subject, version
        if version is not None and first is None:
            first = subject, version
    if first is None:
        raise SchemaRegistryError(RegistryErrorKind.UNKNOWN_SCHEMA, f"no version has schema {schema.schema_id}")
    return first


def _subject_message(registry: SchemaRegistryImage, subject: SubjectInfo, include_deleted: bool) -> pb.Subject:
    versions = subject.versions if include_deleted else subject.live
    return pb.Subject(
        subject=subject.name,
        versions=[
            pb.SubjectVersion(
                version=version.version,
                id=version.schema_id,
                type=registry.schemas[version.schema_id].type,  # type: ignore[arg-type]  # an enum's number
                deleted=version.deleted,
            )
            for version in versions
        ],
        compatibility=subject.compatibility,  # type: ignore[arg-type]  # an enum's number
    )


def _timeout(context: Context) -> float:
    return min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
