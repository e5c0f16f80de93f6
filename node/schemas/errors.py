"""The errors of the schema registry. Each kind has a reason of the gRPC API; the REST API has a code for each kind."""

from enum import Enum

from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

MAX_MESSAGE_BYTES = 1_500
"""A message can contain parts of a schema, and gRPC sends it in headers, which are limited to 8 KiB."""


class RegistryErrorKind(Enum):
    """Why the registry refuses."""

    UNKNOWN_SUBJECT = "unknown subject"
    UNKNOWN_VERSION = "unknown version"
    UNKNOWN_SCHEMA = "unknown schema"
    SUBJECT_DELETED = "the subject is deleted already"
    SUBJECT_NOT_DELETED = "the subject must be deleted before it can be deleted for good"
    VERSION_DELETED = "the version is deleted already"
    VERSION_NOT_DELETED = "the version must be deleted before it can be deleted for good"
    INCOMPATIBLE = "incompatible"
    INVALID_SCHEMA = "invalid schema"
    TOO_LARGE = "the schema is too large"
    INVALID_SUBJECT = "invalid subject"
    READ_ONLY = "not permitted in this mode"
    IN_USE = "in use"
    ID_TAKEN = "the id or the version belongs to another schema"
    FULL = "a limit is reached"


_REASONS = {
    RegistryErrorKind.UNKNOWN_SUBJECT: Reason.UNKNOWN_SUBJECT,
    RegistryErrorKind.UNKNOWN_VERSION: Reason.UNKNOWN_SCHEMA,
    RegistryErrorKind.UNKNOWN_SCHEMA: Reason.UNKNOWN_SCHEMA,
    RegistryErrorKind.SUBJECT_DELETED: Reason.UNKNOWN_SUBJECT,
    RegistryErrorKind.SUBJECT_NOT_DELETED: Reason.SCHEMA_IN_USE,
    RegistryErrorKind.VERSION_DELETED: Reason.UNKNOWN_SCHEMA,
    RegistryErrorKind.VERSION_NOT_DELETED: Reason.SCHEMA_IN_USE,
    RegistryErrorKind.INCOMPATIBLE: Reason.INCOMPATIBLE_SCHEMA,
    RegistryErrorKind.INVALID_SCHEMA: Reason.INVALID_SCHEMA,
    RegistryErrorKind.TOO_LARGE: Reason.INVALID_SCHEMA,
    RegistryErrorKind.INVALID_SUBJECT: Reason.INVALID_ARGUMENT,
    RegistryErrorKind.READ_ONLY: Reason.SCHEMAS_READ_ONLY,
    RegistryErrorKind.IN_USE: Reason.SCHEMA_IN_USE,
    RegistryErrorKind.ID_TAKEN: Reason.INVALID_ARGUMENT,
    RegistryErrorKind.FULL: Reason.SCHEMA_LIMIT,
}


class SchemaRegistryError(PenstockError):
    """The registry refuses a request."""

    def __init__(self, refusal: RegistryErrorKind, message: str) -> None:
        if len(message.encode()) > MAX_MESSAGE_BYTES:
            message = message.encode()[:MAX_MESSAGE_BYTES].decode(errors="ignore") + " …"
        super().__init__(_REASONS[refusal], message)
        self.refusal = refusal
