"""Shows keys and values that have schemas: as JSON, or as text where they are text. Pure."""

import base64
import json
import math
from collections.abc import Mapping
from datetime import date, time
from typing import Any

from google.protobuf.json_format import MessageToDict
from google.protobuf.message import Message

from penstock.client.cli.formats import Formatter


def in_json(formatter: Formatter, *, defaults: bool = False) -> Formatter:
    """Return a formatter for records with objects, which become a part of the JSON object. `defaults`: see `plain`."""
    return lambda record: formatter(
        record._replace(key=_inside(record.key, defaults), value=_inside(record.value, defaults))
    )


def in_text(formatter: Formatter, *, defaults: bool = False) -> Formatter:
    """Return a formatter for records with objects, which become JSON in a line. `defaults`: see `plain`."""
    return lambda record: formatter(
        record._replace(key=_text(record.key, defaults), value=_text(record.value, defaults))
    )


def _inside(value: Any, defaults: bool) -> Any:
    return value if value is None or isinstance(value, bytes) else plain(value, defaults=defaults)


def _text(value: Any, defaults: bool) -> bytes | None:
    if value is None or isinstance(value, bytes):
        return value
    text = value if isinstance(value, str) else json.dumps(plain(value, defaults=defaults), ensure_ascii=False)
    return text.encode()


def plain(value: Any, *, defaults: bool = False) -> Any:
    """Return a value with the types that JSON has. `defaults`: also the fields of Protobuf that have their default."""
    if isinstance(value, Message):
        return MessageToDict(value, preserving_proto_field_name=True, always_print_fields_with_no_presence=defaults)
    if isinstance(value, float) and not math.isfinite(value):
        return json.dumps(value)  # "NaN", "Infinity" or "-Infinity", as in Protobuf's JSON
    if isinstance(value, Mapping):
        return {str(name): plain(part) for name, part in value.items()}
    if isinstance(value, (list, tuple)):
        return [plain(part) for part in value]
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return base64.b64encode(value).decode()
    if isinstance(value, (date, time)):
        return value.isoformat()
    return value if value is None or isinstance(value, (str, int, float)) else str(value)
