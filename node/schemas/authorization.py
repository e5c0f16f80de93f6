"""The ACL checks of the schema registry: which subjects and schemas a caller may see. Pure."""

from collections.abc import Iterator

from penstock.node.guard.access.authorizer import CallerPermissions
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.schemas import SchemaInfo, SubjectAndVersion
from penstock.v1.access_service_pb2 import OPERATION_DESCRIBE, OPERATION_READ, RESOURCE_TYPE_SUBJECT


def check_schema(rights: CallerPermissions, schema: SchemaInfo) -> None:
    """Raise ACCESS_DENIED unless the caller may read a subject that has the schema. The error does not name them."""
    subjects = dict.fromkeys(version.subject for version in schema.places)
    if not rights.permits_one(OPERATION_READ, RESOURCE_TYPE_SUBJECT, subjects):
        text = f"user {rights.identity.user!r} may not READ any subject that has schema {schema.schema_id}"
        raise PenstockError(
            Reason.ACCESS_DENIED,
            text,
            {"user": rights.identity.user, "operation": "READ", "resource_type": "SUBJECT"},
        )


def readable(rights: CallerPermissions, subject: str) -> bool:
    """Whether the caller may see the schemas of a subject."""
    return rights.may(OPERATION_READ, RESOURCE_TYPE_SUBJECT, subject)


def listed(rights: CallerPermissions, subject: str) -> bool:
    """Whether the caller may see that a subject exists."""
    return rights.may(OPERATION_DESCRIBE, RESOURCE_TYPE_SUBJECT, subject)


def readable_places(rights: CallerPermissions, schema: SchemaInfo) -> Iterator[SubjectAndVersion]:
    """Yield each subject and version that has this schema (its "places"), if the caller may read the subject."""
    return (version for version in schema.places if readable(rights, version.subject))
