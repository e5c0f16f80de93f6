"""Finds the bytes of all keys that the console shows as a text, so that a topic's index of keys can look them up.

With many schemas, keys with different bytes are shown alike: JSON in another layout, the fields of Protobuf in another
order, the entries of a map. Those cannot be listed, and only a scan finds them all.
"""

import contextlib
import json
import re
from typing import Any

from penstock.client.schemas import avro
from penstock.client.schemas.codec import SchemaText, head_of
from penstock.client.text.encoding import InputEncoder
from penstock.protocol.schemas.avro_types import PRIMITIVES

_WITH_ONE_SPELLING = frozenset({"null", "boolean", "int", "long", "string", "enum"})
_NEVER_ESCAPED = re.compile(r"[A-Za-z0-9_.:@-]+")
"""The texts that all writers of JSON spell alike."""


def spellings(text: str, schema_id: int, schema: SchemaText) -> list[bytes] | None:
    """Return all keys of this schema that may be shown as `text`, or None if they are not known. Raises ValueError."""
    as_string, as_json = json.dumps(text, ensure_ascii=False).encode(), text.encode()
    if schema.format == "json" and _NEVER_ESCAPED.fullmatch(text):
        return [head_of(schema_id) + as_string, *[head_of(schema_id) + as_json] * _is_json(text)]
    if schema.format != "avro" or not _has_one_spelling(avro.parse(schema)):
        return None
    encoder, found = InputEncoder(schema_id, schema), []
    for reading in (as_string, as_json):
        with contextlib.suppress(ValueError):  # no key of this schema is shown so
            found.append(encoder.of_json(reading))
    return found


def _is_json(text: str) -> bool:
    try:
        json.loads(text)
    except ValueError:
        return False
    return True


def _has_one_spelling(form: Any) -> bool:
    """Return whether what is shown of a value of this Avro type decides its bytes."""
    if isinstance(form, str):
        return form in _WITH_ONE_SPELLING or form not in PRIMITIVES  # a named type was checked where it is defined
    if isinstance(form, list):
        return sum(branch != "null" for branch in form) <= 1 and all(map(_has_one_spelling, form))
    if form["type"] == "record":
        return all(_has_one_spelling(field["type"]) for field in form["fields"])
    return form["type"] in _WITH_ONE_SPELLING and "logicalType" not in form
