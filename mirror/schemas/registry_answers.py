"""Parses the JSON that a mirror gets from a schema registry's REST API. An unexpected shape raises MirrorError."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from penstock.mirror.errors import MirrorError
from penstock.protocol.limits import MAX_SCHEMA_BYTES
from penstock.v1 import schema_service_pb2 as pb

MAX_NUMBER = 2**31 - 1
"""The highest valid id or version."""
LATEST = 0
"""The version number with which a reference names the latest version."""
_TYPES = {"AVRO": pb.SCHEMA_TYPE_AVRO, "JSON": pb.SCHEMA_TYPE_JSON, "PROTOBUF": pb.SCHEMA_TYPE_PROTOBUF}


class ListedVersion(NamedTuple):
    """A version as a registry shows it."""

    message: pb.SchemaVersion
    """The version's message. It has no text if no node accepts its type or size; the target then reports that."""
    tells_deletion: bool
    """Whether the answer says if the version is deleted. Karapace and older Confluent registries do not."""
    has_contract: bool
    """Whether the version has a data contract: `metadata` or a `ruleSet`."""


def of_type[T](value: object, kind: type[T], what: str) -> T:
    """Return a JSON value that has this type."""
    if not isinstance(value, kind):
        raise _malformed(what)
    return value


def number_of(value: object, what: str) -> int:
    """Return an id or a version."""
    if type(value) is not int or not 0 < value <= MAX_NUMBER:
        raise _malformed(f"{what} from 1 to {MAX_NUMBER}")
    return value


def text_of(value: object, what: str) -> str:
    """Return a string that can be encoded as UTF-8."""
    text = of_type(value, str, what)
    try:
        text.encode()
    except UnicodeEncodeError:
        raise _malformed(f"{what} of whole characters") from None
    return text


def subject_of(value: object, context: str) -> str:
    """Return a subject without the prefix of `context`. A subject of another schema context still begins with `:.`."""
    return text_of(value, "a subject").removeprefix(f":{context}:")


def version_of(value: object, context: str) -> ListedVersion:
    """Read a version with its schema."""
    item = of_type(value, dict, "a version")
    text = text_of(item.get("schema"), "the text of a schema")
    type_ = _TYPES.get(text_of(item.get("schemaType") or "AVRO", "a type"), pb.SCHEMA_TYPE_UNSPECIFIED)
    references = [_reference(one, context) for one in of_type(item.get("references") or [], list, "references")]
    can_be_stored = type_ != pb.SCHEMA_TYPE_UNSPECIFIED and len(text.encode()) <= MAX_SCHEMA_BYTES
    message = pb.SchemaVersion(
        subject=subject_of(item.get("subject"), context),
        version=number_of(item.get("version"), "a version"),
        id=number_of(item.get("id"), "an id"),
        schema=pb.Schema(type=type_, text=text, references=references) if can_be_stored else None,
        deleted=item.get("deleted") is True,
    )
    return ListedVersion(
        message, isinstance(item.get("deleted"), bool), bool(item.get("metadata") or item.get("ruleSet"))
    )


def _reference(value: object, context: str) -> pb.SchemaReference:
    item = of_type(value, dict, "a reference")
    version = item.get("version")
    return pb.SchemaReference(
        name=text_of(item.get("name"), "the name of a reference"),
        subject=subject_of(item.get("subject"), context),
        version=LATEST if version == -1 else number_of(version, "a version"),
    )


def level_of(config: Mapping[str, Any]) -> pb.Compatibility.ValueType:
    """Return the compatibility level in an answer of /config, or UNSPECIFIED if it has none that is known here."""
    name = f"COMPATIBILITY_{config.get('compatibilityLevel') or config.get('compatibility') or ''}".upper()
    return dict(pb.Compatibility.items()).get(name, pb.COMPATIBILITY_UNSPECIFIED)


def _malformed(what: str) -> MirrorError:
    return MirrorError(f"an answer of the schema registry lacks {what}: check that the URL is that of Confluent's API")
