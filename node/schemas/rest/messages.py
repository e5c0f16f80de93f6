"""The messages of the schema registry's HTTP API: errors, requests, and the JSON of schemas and versions. Pure."""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple
from urllib.parse import parse_qsl, unquote

from penstock.node.schemas.errors import RegistryErrorKind, SchemaRegistryError
from penstock.node.schemas.formats import NAMES
from penstock.node.schemas.json_text import outline_of
from penstock.node.schemas.registrar import SchemaRegistration
from penstock.node.schemas.registry import SubmittedSchema, UnresolvedSchemaReference
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.schemas import SchemaInfo, SubjectVersionInfo
from penstock.v1 import schema_service_pb2 as v1

# ---- errors
#
# The errors of the HTTP API: status and code as Confluent's registry has them.


class RestErrorCode(NamedTuple):
    """An HTTP status, and the code in the answer."""

    status: int
    code: int


NO_SUBJECT = RestErrorCode(404, 40401)
INVALID_VERSION = RestErrorCode(422, 42202)
INVALID_COMPATIBILITY = RestErrorCode(422, 42203)
INVALID_MODE = RestErrorCode(422, 42204)
NOT_PERMITTED = RestErrorCode(422, 42205)
TOO_LARGE = RestErrorCode(422, 42209)
NO_COMPATIBILITY = RestErrorCode(404, 40408)
NO_MODE = RestErrorCode(404, 40409)
STORE = RestErrorCode(500, 50001)
TIMEOUT = RestErrorCode(500, 50002)
NO_LEADER = RestErrorCode(500, 50004)
UNAUTHENTICATED = RestErrorCode(401, 401)
ACCESS_DENIED = RestErrorCode(403, 40301)

_REFUSALS = {
    RegistryErrorKind.UNKNOWN_SUBJECT: NO_SUBJECT,
    RegistryErrorKind.UNKNOWN_VERSION: RestErrorCode(404, 40402),
    RegistryErrorKind.UNKNOWN_SCHEMA: RestErrorCode(404, 40403),
    RegistryErrorKind.SUBJECT_DELETED: RestErrorCode(404, 40404),
    RegistryErrorKind.SUBJECT_NOT_DELETED: RestErrorCode(404, 40405),
    RegistryErrorKind.VERSION_DELETED: RestErrorCode(404, 40406),
    RegistryErrorKind.VERSION_NOT_DELETED: RestErrorCode(404, 40407),
    RegistryErrorKind.INCOMPATIBLE: RestErrorCode(409, 40901),
    RegistryErrorKind.INVALID_SCHEMA: RestErrorCode(422, 42201),
    RegistryErrorKind.TOO_LARGE: TOO_LARGE,
    RegistryErrorKind.INVALID_SUBJECT: RestErrorCode(422, 42208),
    RegistryErrorKind.READ_ONLY: NOT_PERMITTED,
    RegistryErrorKind.IN_USE: RestErrorCode(422, 42206),
    RegistryErrorKind.ID_TAKEN: RestErrorCode(422, 42207),
    RegistryErrorKind.FULL: NOT_PERMITTED,
}
_REASONS = {
    Reason.OUTCOME_UNKNOWN: TIMEOUT,
    Reason.NO_CONTROLLER: NO_LEADER,
    Reason.UNSUPPORTED: NOT_PERMITTED,
    Reason.OVERLOADED: RestErrorCode(429, 429),
    Reason.THROTTLED: RestErrorCode(429, 429),
    Reason.NOT_SERVING: RestErrorCode(503, 503),
    Reason.UNAUTHENTICATED: UNAUTHENTICATED,
    Reason.ACCESS_DENIED: ACCESS_DENIED,
}


_KNOWN = {
    40401: "Subject not found",
    40402: "Version not found",
    40403: "Schema not found",
    40901: "Schema being registered is incompatible with an earlier schema",
    42201: "Invalid schema",
    42202: "The specified version is not a valid version id",
    42203: "Invalid compatibility level",
    42204: "Invalid mode",
}
"""The prefix of the message for each code. Some clients of Confluent's registry match these words, not the code."""


class RestError(PenstockError):
    """An answer that is an error. It has a code instead of a reason; the audit log takes it for INVALID_ARGUMENT."""

    def __init__(self, code: RestErrorCode, message: str, metadata: Mapping[str, str] | None = None) -> None:
        prefix = _KNOWN.get(code.code)
        super().__init__(Reason.INVALID_ARGUMENT, f"{prefix}: {message}" if prefix else message, metadata)
        self.code = code


def plain(status: int, message: str) -> RestError:
    """Return an error of HTTP, which has no code of the registry."""
    return RestError(RestErrorCode(status, status), message)


def rest_error(error: PenstockError) -> RestError:
    """Convert an error to its form in the HTTP API."""
    if isinstance(error, SchemaRegistryError):
        return RestError(_REFUSALS[error.refusal], error.message)
    return RestError(_REASONS.get(error.reason, STORE), error.message, error.metadata)


# ---- requests

DEFAULT_CONTEXT = ":.:"
"""Confluent's registry divides subjects into contexts. This one has only the default context."""
ALL_CONTEXTS = ":*:"
JSON_TYPES = frozenset(
    {
        "application/vnd.schemaregistry.v1+json",
        "application/vnd.schemaregistry+json",
        "application/json",
        "application/octet-stream",
    }
)
"""The accepted content types of requests. A web page cannot send these to another site without a CORS preflight, which
the registry does not allow. The last one is the default of some HTTP clients."""


MAX_STRUCTURE = 128 * 1024
"""The maximum bytes of a body outside its strings: brackets, commas, numbers. Parsing them blocks the event loop, while
strings are parsed quickly. 1,000 references have 60 KiB."""
MAX_TEXTS = 20_000
MAX_FIELDS = 100
"""The maximum number of path segments and query parameters in a URL."""


@dataclass(frozen=True, slots=True)
class RegistryRequest:
    """A request whose body is a JSON object, or missing."""

    method: str
    path: tuple[str, ...]
    """The segments of the path, unescaped."""
    query: Mapping[str, str]
    body: Mapping[str, Any]
    accepts_more: bool = False
    """Whether the client ignores properties that it does not know."""

    def flag(self, name: str) -> bool:
        """Return a parameter that is true or false."""
        return self.query.get(name, "").lower() == "true"

    def number(self, name: str, default: int) -> int:
        """Return a parameter that is a number."""
        text = self.query.get(name, "")
        try:
            return int(text) if text else default
        except ValueError:
            raise plain(400, f"{name} is {text[:100]!r}, not a number") from None

    def page(self, most: int | None = None) -> slice:
        """Return the part of a list that `offset` and `limit` ask for."""
        offset, limit = max(0, self.number("offset", 0)), self.number("limit", -1)
        limits = [number for number in (limit if limit > 0 else None, most) if number is not None]
        return slice(offset, offset + min(limits) if limits else None)


def path_of(target: str) -> tuple[tuple[str, ...], dict[str, str]]:
    """Return the segments and the parameters of a request's target. A segment may contain an escaped slash."""
    path, _, query = target.partition("?")
    if path.count("/") + query.count("&") > MAX_FIELDS:
        raise plain(400, f"the address has more than {MAX_FIELDS} segments and parameters")
    try:
        segments = tuple(unquote(segment, errors="strict") for segment in path.split("/") if segment)
        return segments, dict(parse_qsl(query, keep_blank_values=True, errors="strict"))
    except ValueError as error:
        raise plain(400, "the address is not valid UTF-8") from error


def subject_name(text: str) -> str:
    """Return a subject without the name of the default context."""
    return text.removeprefix(DEFAULT_CONTEXT)


def version_number(text: str) -> int:
    """Parse a version number. Return 0 for the latest version."""
    if text in {"latest", "-1"}:
        return 0
    if not text.isascii() or not text.isdecimal() or not 0 < int(text[:20]) < 2**31:
        raise RestError(INVALID_VERSION, f"the version is {text[:100]!r}, not a number from 1 to 2^31 - 1 or 'latest'")
    return int(text)


def object_of(data: bytes) -> dict[str, Any]:
    """Parse a body as a JSON object. All its string values must be encodable as UTF-8."""
    if len(data) > MAX_STRUCTURE:
        _check_structure(data)
    try:
        body = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise plain(400, f"the body is not JSON: {error}") from error
    if not isinstance(body, dict):
        raise plain(400, "the body is not a JSON object")
    try:
        for text in _texts(body):
            text.encode()
    except UnicodeEncodeError as error:
        raise plain(400, "the body has half a surrogate pair, which is no character") from error
    return body


def _check_structure(data: bytes) -> None:
    """Refuse a body of too many small parts, with a check that is fast for any body."""
    outline = outline_of(data, MAX_TEXTS)
    if outline is None or len(outline) > MAX_STRUCTURE:
        raise plain(400, "the body has too many lists, objects, texts or numbers")


def _texts(value: object) -> Iterator[str]:
    """Yield all string values in a JSON value, however deeply they are nested."""
    waiting = [value]
    while waiting:
        value = waiting.pop()
        if isinstance(value, str):
            yield value
        elif isinstance(value, list):
            waiting += value
        elif isinstance(value, dict):
            waiting += value.values()


# ---- schemas and versions as JSON

_TYPES = {name: number for number, name in NAMES.items()}


def registration(request: RegistryRequest, subject: str) -> SchemaRegistration:
    """Read a request's schema, with the details under which it is registered or looked up."""
    body = request.body
    for key in ("metadata", "ruleSet"):
        if body.get(key):
            raise RestError(NOT_PERMITTED, f"this registry has no data contracts: {key} cannot be stored")
    draft = SubmittedSchema(_type(body), _text(body, "schema"), tuple(map(_reference, _list(body, "references"))))
    schema_id, version = _number(body, "id"), _number(body, "version")
    return SchemaRegistration(subject, draft, request.flag("normalize"), max(0, schema_id), max(0, version))


def schema_message(schema: SchemaInfo, text: str | None = None) -> dict[str, Any]:
    """Return a schema as JSON. As in Confluent's registry, the type AVRO and empty references are left out."""
    message: dict[str, Any] = {}
    if schema.type != v1.SCHEMA_TYPE_AVRO:
        message["schemaType"] = NAMES[schema.type]
    if schema.references:
        references = [{"name": r.name, "subject": r.subject, "version": r.version} for r in schema.references]
        message["references"] = references
    message["schema"] = schema.text if text is None else text
    return message


def version_message(
    subject: str, version: SubjectVersionInfo, schema: SchemaInfo, text: str | None = None
) -> dict[str, Any]:
    """Return a version of a subject."""
    version_fields = {"subject": subject, "id": version.schema_id, "version": version.version}
    return version_fields | schema_message(schema, text) | ({"deleted": True} if version.deleted else {})


def _type(body: Mapping[str, Any]) -> int:
    name = body.get("schemaType") or "AVRO"
    number = _TYPES.get(name) if isinstance(name, str) else None
    if number is None:
        raise _invalid(f"schemaType is {str(name)[:100]!r}, not one of {', '.join(_TYPES)}")
    return number


def referenced_subjects(body: Mapping[str, Any]) -> Iterator[str]:
    """Yield the subjects to which the schema of a request refers, each once. What is malformed is refused later."""
    references = body.get("references")
    items = references if isinstance(references, list) else ()
    names = (item.get("subject") for item in items if isinstance(item, dict))
    yield from dict.fromkeys(subject_name(name) for name in names if isinstance(name, str))


def _reference(item: object) -> UnresolvedSchemaReference:
    if not isinstance(item, dict):
        raise _invalid("a reference is not a JSON object")
    version = _number(item, "version")
    return UnresolvedSchemaReference(_text(item, "name"), subject_name(_text(item, "subject")), max(0, version))


def _text(body: Mapping[str, Any], key: str) -> str:
    value = body.get(key)
    if not isinstance(value, str) or not value:
        raise _invalid(f"{key} is missing, or not a text")
    return value


def _list(body: Mapping[str, Any], key: str) -> list[object]:
    value = body.get(key) or []
    if not isinstance(value, list):
        raise _invalid(f"{key} is not a list")
    return value


def _number(body: Mapping[str, Any], key: str) -> int:
    value = body.get(key) or 0
    if not isinstance(value, int) or not -1 <= value < 2**31:
        raise _invalid(f"{key} is not a number from -1 to 2^31 - 1")
    return value


def _invalid(message: str) -> SchemaRegistryError:
    return SchemaRegistryError(RegistryErrorKind.INVALID_SCHEMA, message)
