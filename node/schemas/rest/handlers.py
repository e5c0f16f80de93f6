"""The handlers of the schema registry's Confluent-compatible HTTP API. `routes` maps paths to them."""

import json
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.schemas.authorization import check_schema, listed, readable
from penstock.node.schemas.errors import RegistryErrorKind, SchemaRegistryError
from penstock.node.schemas.formats import NAMES
from penstock.node.schemas.registrar import SchemaRegistrar, VersionedSchema
from penstock.node.schemas.registry import compatibility_of, mode_of, schema_of, subject_of, to_delete, version_of
from penstock.node.schemas.rest.messages import (
    ALL_CONTEXTS,
    INVALID_COMPATIBILITY,
    INVALID_MODE,
    NO_COMPATIBILITY,
    NO_MODE,
    NO_SUBJECT,
    NOT_PERMITTED,
    RegistryRequest,
    RestError,
    plain,
    registration,
    schema_message,
    subject_name,
    version_message,
    version_number,
)
from penstock.raft.metadata.schemas import SchemaInfo, SchemaRegistryImage, SubjectInfo, SubjectVersionInfo
from penstock.v1 import schema_service_pb2 as v1

# ---- /config and /mode

TIMEOUT_S = 30.0
_LEVELS: dict[str, int] = {
    name.removeprefix("COMPATIBILITY_"): number for name, number in v1.Compatibility.items() if number
}
_MODES: dict[str, int] = {
    "READWRITE": metadata.SCHEMA_MODE_READ_WRITE,
    "READONLY": metadata.SCHEMA_MODE_READ_ONLY,
    "IMPORT": metadata.SCHEMA_MODE_IMPORT,
}
_LEVEL_NAMES = {number: name for name, number in _LEVELS.items()}
_MODE_NAMES = {number: name for name, number in _MODES.items()}


class RegistryConfigHandlers:
    """The handlers of /config and /mode. A path without a subject means the registry's global setting."""

    def __init__(self, registrar: SchemaRegistrar) -> None:
        self._registrar = registrar

    async def config(self, request: RegistryRequest) -> Any:
        """Return, set or remove a compatibility level."""
        subject = _subject(request)
        if request.method == "PUT":
            return await self._set_config(request, subject)
        level = self._own(request, subject, "compatibility", compatibility_of, NO_COMPATIBILITY)
        if request.method == "DELETE":
            await self._configure(subject, compatibility=0)
        return {"compatibilityLevel": _LEVEL_NAMES[level]}

    async def _set_config(self, request: RegistryRequest, subject: str) -> Any:
        unknown = [key for key, value in request.body.items() if key != "compatibility" and value]
        if unknown:
            raise RestError(NOT_PERMITTED, f"this registry does not have the setting {unknown[0][:100]!r}")
        name = str(request.body.get("compatibility", "")).upper()
        if name not in _LEVELS:
            text = f"compatibility is {name[:100]!r}, not one of {', '.join(_LEVELS)}"
            raise RestError(INVALID_COMPATIBILITY, text)
        await self._configure(subject, compatibility=_LEVELS[name])
        return {"compatibility": name}

    async def mode(self, request: RegistryRequest) -> Any:
        """Return, set or remove a mode."""
        subject = _subject(request)
        if request.method == "PUT":
            return await self._set_mode(request, subject)
        mode = self._own(request, subject, "mode", mode_of, NO_MODE)
        if request.method == "DELETE":
            await self._configure(subject, mode=0)
        return {"mode": _MODE_NAMES[mode]}

    async def _set_mode(self, request: RegistryRequest, subject: str) -> Any:
        name = str(request.body.get("mode", "")).upper()
        if name not in _MODES:
            raise RestError(INVALID_MODE, f"mode is {name[:100]!r}, not one of {', '.join(_MODES)}")
        if name == "IMPORT" and not request.flag("force"):
            subjects = self._registrar.registry.subjects
            named = subjects.values() if not subject else filter(None, [subjects.get(subject)])
            if any(subject_info.live for subject_info in named):
                raise RestError(
                    NOT_PERMITTED, "there are schemas already; use force=true to import others nevertheless"
                )
        await self._configure(subject, mode=_MODES[name])
        return {"mode": name}

    def _own(
        self, request: RegistryRequest, subject: str, rule: str, effective: Callable[..., int], missing: Any
    ) -> int:
        """Return a subject's setting `rule` (compatibility or mode), or with `defaultToGlobal` the global one.

        `missing` is the error code if there is no setting to return. If there is none to remove, the subject counts as
        unknown.
        """
        registry = self._registrar.registry
        subject_info = registry.subjects.get(subject)
        subject_setting = getattr(subject_info, rule) if subject_info is not None else 0
        is_removal = request.method == "DELETE"
        if subject and not subject_setting and (is_removal or not request.flag("defaultToGlobal")):
            raise RestError(NO_SUBJECT if is_removal else missing, f"subject {subject!r} has no {rule} of its own")
        return effective(registry, subject)

    async def _configure(self, subject: str, *, compatibility: int | None = None, mode: int | None = None) -> None:
        command = metadata.ConfigureSchemas(subject=subject, compatibility=compatibility, mode=mode)
        await self._registrar.configure(command, TIMEOUT_S)


def _subject(request: RegistryRequest) -> str:
    return subject_name(request.path[1]) if len(request.path) > 1 else ""


# ---- /subjects, /schemas and /compatibility

MAX_LISTED_SCHEMAS = 1_000


class SchemaTextResponse(NamedTuple):
    """An answer that is the text of a schema."""

    text: str


class SubjectHandlers:
    """The handlers of subjects and schemas. Each returns JSON values; an iterator is a list, sent item by item."""

    def __init__(self, registrar: SchemaRegistrar) -> None:
        self._registrar = registrar

    # ---- /subjects

    async def names(self, request: RegistryRequest) -> Any:
        """List subjects."""
        registry = self._registrar.registry
        prefix, rights = (
            subject_name(request.query.get("subjectPrefix", "").removeprefix(ALL_CONTEXTS)),
            PERMISSIONS.get(),
        )
        subject_names = sorted(name for name in registry.subjects if name.startswith(prefix) and listed(rights, name))
        return [name for name in subject_names if _shown(registry.subjects[name], request)][request.page()]

    async def lookup(self, request: RegistryRequest) -> Any:
        """Return the version of a subject that has the schema."""
        subject, deleted = subject_name(request.path[1]), request.flag("deleted")
        await self._registrar.read(lambda registry: subject_of(registry, subject, include_deleted=deleted))
        versioned = await self._registrar.find(registration(request, subject), include_deleted=deleted)
        if versioned is None:
            raise SchemaRegistryError(
                RegistryErrorKind.UNKNOWN_SCHEMA, f"subject {subject!r} does not have this schema"
            )
        return version_message(subject, *versioned, await self._formatted(request, versioned.schema))

    async def delete_subject(self, request: RegistryRequest) -> Any:
        """Delete all versions."""
        return [version.version for version in await self._delete(request, None)]

    async def numbers(self, request: RegistryRequest) -> Any:
        """List the versions of a subject."""
        subject = subject_name(request.path[1])
        include = request.flag("deleted") or request.flag("deletedOnly")
        subject_info = await self._registrar.read(
            lambda registry: subject_of(registry, subject, include_deleted=include)
        )
        return [version.version for version in _shown(subject_info, request)][request.page()]

    async def register(self, request: RegistryRequest) -> Any:
        """Add a version."""
        subject = subject_name(request.path[1])
        versioned = await self._registrar.register(registration(request, subject), TIMEOUT_S)
        if not request.accepts_more:
            return {"id": versioned.version.schema_id}
        return {"id": versioned.version.schema_id, "version": versioned.version.version} | schema_message(
            versioned.schema
        )

    async def version(self, request: RegistryRequest) -> Any:
        """Return a version."""
        versioned = await self._version(request)
        return version_message(
            subject_name(request.path[1]), *versioned, await self._formatted(request, versioned.schema)
        )

    async def version_text(self, request: RegistryRequest) -> Any:
        """Return the text of a version's schema."""
        versioned = await self._version(request)
        return SchemaTextResponse(await self._formatted(request, versioned.schema) or versioned.schema.text)

    async def referenced_by(self, request: RegistryRequest) -> Any:
        """List the ids of the schemas that refer to a version."""
        versioned = await self._version(request, include_deleted=True)
        registry, deleted = self._registrar.registry, request.flag("deleted")
        referring = registry.referring(subject_name(request.path[1]), {versioned.version.version})
        ids = (schema.schema_id for schema in referring if any(_visible_versions(registry, schema, deleted=deleted)))
        return sorted(ids)[request.page()]

    async def delete_version(self, request: RegistryRequest) -> Any:
        """Delete a version."""
        return (await self._delete(request, version_number(request.path[3])))[0].version

    async def _delete(self, request: RegistryRequest, number: int | None) -> tuple[SubjectVersionInfo, ...]:
        subject, permanent = subject_name(request.path[1]), request.flag("permanent")
        versions = await self._registrar.read(
            lambda registry: to_delete(registry, subject, number, permanent=permanent)
        )
        await self._registrar.delete(subject, versions, TIMEOUT_S, permanent=permanent)
        return versions

    async def _version(self, request: RegistryRequest, *, include_deleted: bool = False) -> VersionedSchema:
        subject, number = subject_name(request.path[1]), version_number(request.path[3])
        deleted = include_deleted or request.flag("deleted")

        def find(registry: SchemaRegistryImage) -> VersionedSchema:
            version = version_of(registry, subject, number, include_deleted=deleted)
            return VersionedSchema(version, registry.schemas[version.schema_id])

        return await self._registrar.read(find)

    async def _formatted(self, request: RegistryRequest, schema: SchemaInfo) -> str | None:
        """Return the text in the format that is asked for. None: as it is."""
        wanted = request.query.get("format", "")
        if wanted == "serialized" and schema.type == v1.SCHEMA_TYPE_PROTOBUF:
            return await self._registrar.serialized(schema)
        if wanted == "resolved" and schema.references:
            raise RestError(NOT_PERMITTED, "this registry cannot resolve references in the text of a schema")
        return None

    # ---- /schemas

    async def types(self, request: RegistryRequest) -> Any:
        """List the schema types."""
        del request
        return sorted(NAMES.values())

    async def schemas(self, request: RegistryRequest) -> Any:
        """List versions of all subjects with their schemas."""
        registry = self._registrar.registry
        prefix = subject_name(request.query.get("subjectPrefix", "").removeprefix(ALL_CONTEXTS))
        entries: list[tuple[str, SubjectVersionInfo]] = []
        rights = PERMISSIONS.get()
        for name in sorted(name for name in registry.subjects if name.startswith(prefix) and readable(rights, name)):
            versions = _shown(registry.subjects[name], request)
            entries += [(name, version) for version in (versions[-1:] if request.flag("latestOnly") else versions)]
        return _each(registry, entries[request.page(MAX_LISTED_SCHEMAS)])

    async def schema(self, request: RegistryRequest) -> Any:
        """Return a schema by id."""
        schema = await self._by_id(request)
        message = schema_message(schema, await self._formatted(request, schema))
        if request.flag("fetchMaxId"):
            await self._registrar.catch_up()  # a mirror takes it for proof that there is no newer schema
            message["maxId"] = self._registrar.registry.last_schema_id
        return message

    async def schema_text(self, request: RegistryRequest) -> Any:
        """Return the text of a schema by id."""
        schema = await self._by_id(request)
        return SchemaTextResponse(await self._formatted(request, schema) or schema.text)

    async def schema_subjects(self, request: RegistryRequest) -> Any:
        """List the subjects that have a schema."""
        versions = _visible_versions(
            self._registrar.registry, await self._by_id(request), deleted=request.flag("deleted")
        )
        return sorted({subject for subject, _ in versions})[request.page()]

    async def schema_versions(self, request: RegistryRequest) -> Any:
        """List the versions that have a schema."""
        versions = _visible_versions(
            self._registrar.registry, await self._by_id(request), deleted=request.flag("deleted")
        )
        return [{"subject": subject, "version": number} for subject, number in versions][request.page()]

    async def _by_id(self, request: RegistryRequest) -> SchemaInfo:
        text = request.path[2]
        if not text.isascii() or not text.isdecimal() or len(text) > 10:
            raise plain(404, f"{text[:100]!r} is not an id")
        schema = await self._registrar.read(lambda registry: schema_of(registry, int(text)))
        check_schema(PERMISSIONS.get(), schema)
        return schema

    # ---- /compatibility

    async def check(self, request: RegistryRequest) -> Any:
        """Say whether a schema could become the next version."""
        subject = subject_name(request.path[2])
        only = version_number(request.path[4]) if len(request.path) > 4 else None
        try:
            problems, _ = await self._registrar.check(registration(request, subject), only)
        except SchemaRegistryError as error:
            if error.refusal is RegistryErrorKind.INVALID_SCHEMA and request.flag("verbose"):
                return {"is_compatible": False, "messages": [error.message]}
            if (
                error.refusal is RegistryErrorKind.UNKNOWN_SUBJECT
            ):  # the subject may be new, but not the version that is named
                raise SchemaRegistryError(RegistryErrorKind.UNKNOWN_VERSION, error.message) from error
            raise
        answer: dict[str, Any] = {"is_compatible": not problems}
        if request.flag("verbose"):
            answer["messages"] = [str(problem) for problem in problems]
        return answer


def _shown(subject: SubjectInfo, request: RegistryRequest) -> tuple[SubjectVersionInfo, ...]:
    """Return the versions that `deleted` and `deletedOnly` ask for."""
    if request.flag("deletedOnly"):
        return tuple(version for version in subject.versions if version.deleted)
    return subject.versions if request.flag("deleted") else subject.live


def _visible_versions(registry: SchemaRegistryImage, schema: SchemaInfo, *, deleted: bool) -> Iterator[tuple[str, int]]:
    """Yield the versions with a schema that the caller may see."""
    rights = PERMISSIONS.get()
    for subject, number in schema.places:
        subject_info = registry.subjects.get(subject)
        version = subject_info.version(number) if subject_info is not None else None
        if version is not None and (deleted or not version.deleted) and listed(rights, subject):
            yield subject, number


def _each(registry: SchemaRegistryImage, entries: list[tuple[str, SubjectVersionInfo]]) -> Iterator[str]:
    for subject, version in entries:
        yield json.dumps(version_message(subject, version, registry.schemas[version.schema_id]))
