"""The calls of producers and consumers to the cluster's schema registry: register, look up and fetch schemas."""

from penstock.client.errors import AccessDeniedError, IncompatibleSchemaError, UnknownSchemaError
from penstock.client.network.retry import CallRetryPolicy
from penstock.client.network.session import ClientSession
from penstock.client.schemas.codec import Format, SchemaText
from penstock.protocol.reasons import Reason
from penstock.v1 import schema_service_pb2 as pb

TYPES: dict[Format, pb.SchemaType.ValueType] = {
    "avro": pb.SCHEMA_TYPE_AVRO,
    "json": pb.SCHEMA_TYPE_JSON,
    "protobuf": pb.SCHEMA_TYPE_PROTOBUF,
}
NAMES: dict[int, Format] = {int(number): name for name, number in TYPES.items()}
MAX_DEPTH = 50
"""How deeply references are followed."""


class SchemaRegistryClient:
    """A client of the cluster's schema registry. Used from one event loop."""

    def __init__(self, session: ClientSession, timeout_ms: int) -> None:
        self.session = session
        self.timeout_ms = timeout_ms

    async def id_of(self, subject: str, schema: SchemaText, *, register: bool) -> int:
        """Return the id of a schema in a subject. With `register`, add it if it is not there.

        Raises IncompatibleSchemaError, UnknownSchemaError without `register`, and other PenstockErrors.
        """
        return (await self._version(subject, schema, register=register)).id

    async def is_change(self, subject: str, schema: SchemaText) -> bool:
        """Return whether a subject has versions, and this schema is none of them. False if the user may not ask."""
        request, policy = pb.GetSchemaRequest(subject=subject), CallRetryPolicy(self.timeout_ms)
        try:
            await self.session.caller.call(lambda c: c.schemas.GetSchema, request, pb.GetSchemaResponse, policy)
        except UnknownSchemaError, AccessDeniedError:
            return False
        try:
            await self.id_of(subject, schema, register=False)
        except UnknownSchemaError:
            return True
        return False

    async def ids_in(self, subject: str) -> set[int]:
        """Return the ids of a subject's versions, the deleted ones too, with all that were registered before the call.

        It is empty if the user may not see the subject.
        """
        request = pb.ListSubjectsRequest(prefix=subject, page_size=1, include_deleted=True, catch_up=True)
        answer = await self.session.caller.call(
            lambda c: c.schemas.ListSubjects, request, pb.ListSubjectsResponse, CallRetryPolicy(self.timeout_ms)
        )
        return {version.id for found in answer.subjects if found.subject == subject for version in found.versions}

    async def schema(self, schema_id: int) -> SchemaText:
        """Return a schema with all that it refers to. Raises UnknownSchemaError and other PenstockErrors."""
        return await self._fetch(pb.GetSchemaRequest(id=schema_id, include_deleted=True, serialized=True), 0)

    async def message(self, schema: SchemaText, *, register: bool) -> pb.Schema:
        """Return a schema as a protobuf message. The schemas it refers to must be registered, or `register` does it."""
        message = pb.Schema(type=TYPES[schema.format], text=schema.text)
        for name, used in schema.uses.items():
            registered = await self._version(name, used, register=register)  # as Confluent's serializers name it
            message.references.add(name=name, subject=name, version=registered.version)
        return message

    async def _version(self, subject: str, schema: SchemaText, *, register: bool) -> pb.SchemaVersion:
        message = await self.message(schema, register=register)
        if register:
            return await self._register(subject, message)
        request = pb.FindSchemaRequest(subject=subject, schema=message)
        try:
            answer = await self.session.caller.call(
                lambda c: c.schemas.FindSchema, request, pb.FindSchemaResponse, CallRetryPolicy(self.timeout_ms)
            )
        except UnknownSchemaError as error:
            text = f"{error.message}. Register it first (`penstock schema register`), or set register=True"
            raise UnknownSchemaError(error.reason, text, error.metadata) from None
        return answer.found

    async def _register(self, subject: str, message: pb.Schema) -> pb.SchemaVersion:
        policy = CallRetryPolicy(self.timeout_ms, write=True)
        request = pb.RegisterSchemaRequest(subject=subject, schema=message)
        try:
            answer = await self.session.caller.call(
                lambda c: c.schemas.RegisterSchema, request, pb.RegisterSchemaResponse, policy
            )
        except IncompatibleSchemaError as error:
            text = f"{error.message}. Change the field back or give it a default, or see docs/schemas.md"
            raise IncompatibleSchemaError(error.reason, text, error.metadata) from None
        return answer.registered

    async def _fetch(self, request: pb.GetSchemaRequest, depth: int) -> SchemaText:
        answer = await self.session.caller.call(
            lambda c: c.schemas.GetSchema, request, pb.GetSchemaResponse, CallRetryPolicy(self.timeout_ms)
        )
        schema = answer.schema.schema
        if depth > MAX_DEPTH:
            raise UnknownSchemaError(Reason.UNKNOWN_SCHEMA, f"references are nested more than {MAX_DEPTH} deep")
        uses = {}
        for one in schema.references:
            reference_request = pb.GetSchemaRequest(
                subject=one.subject, version=one.version, include_deleted=True, serialized=True
            )
            uses[one.name] = await self._fetch(reference_request, depth + 1)
        return SchemaText(NAMES.get(schema.type, "avro"), schema.text, uses)
