"""Decides which records a search of the console finds: it compares what the list shows of them. Pure."""

import json
import re
import unicodedata
from collections.abc import Callable, Iterable

from penstock.internal.v1 import console_records_pb2 as pb
from penstock.node.console.records.typed import bytes_of, hex_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import record_pb2

MAX_TEXT = 4_096
"""The most characters of a key or text that is searched for."""
_ESCAPE = re.compile(r"\\u([0-9a-fA-F]{4})")
_AROUND_SIGNS = re.compile(r'(?:(?<=["{}\[\]]) )?([:,{}\[\]])(?: (?=["{}\[\]\d-]|true|false|null))?')

type Decode = Callable[[bytes], str | None]
"""Returns the text of a key or value that has a schema, and None for any other."""


class RecordMatcher:
    """The filter of a search."""

    def __init__(self, wanted: pb.RecordFilter) -> None:
        """Raises INVALID_ARGUMENT."""
        if max(len(wanted.key), len(wanted.text)) > MAX_TEXT:
            raise PenstockError(Reason.INVALID_ARGUMENT, f"a search takes at most {MAX_TEXT:,} characters in a field")
        self._since_ms = wanted.since_ms if wanted.HasField("since_ms") else float("-inf")
        self._until_ms = wanted.until_ms if wanted.HasField("until_ms") else float("inf")
        if self._since_ms >= self._until_ms:
            raise PenstockError(Reason.INVALID_ARGUMENT, "“Until” must be later than “From”")
        self._key = bytes_of(wanted.key, "Key") if wanted.key else None
        self._shown_key = _without_layout(wanted.key)
        self._bytes = hex_of(wanted.text, "Contains")
        # The page shows hidden characters as escapes, and many writers of JSON escape all that is not ASCII.
        unescaped = _ESCAPE.sub(lambda found: chr(int(found[1], 16)), wanted.text)
        escaped = (json.dumps(one)[1:-1] for one in (wanted.text, wanted.text.lower(), wanted.text.title()))
        compact = _AROUND_SIGNS.sub(r"\1", _folded(wanted.text))  # the panel indents JSON
        self._texts = {_folded(text) for text in (wanted.text, unescaped, compact, *escaped)} - {""}
        self._words = {max(text.split(), key=len) for text in self._texts}
        """The longest word of each text. It is found without evening out white space, which takes most of the time."""
        self.is_selective = bool(
            wanted.key or wanted.text or wanted.HasField("since_ms") or wanted.HasField("until_ms")
        )
        """Whether it may pass over records."""

    def matches(self, record: record_pb2.Record, timestamp_ms: int, decode: Decode) -> bool:
        """Whether a record is wanted."""
        if not self._since_ms <= timestamp_ms < self._until_ms:
            return False
        if self._key is not None and not self._has_key(record, decode):
            return False
        if self._bytes is not None:
            return any(self._bytes in part for part in (record.value, record.key, *_header_parts(record)))
        return (
            not self._texts
            or self._has_text(record.value, decode(record.value))
            or self._has_text(record.key, decode(record.key))
            or self._has_text_in_headers(record)
        )

    def may_have_text(self, parts: Iterable[bytes]) -> bool:
        """Return False only if none of these parts, which have no schema, has the text. It searches all at once."""
        joined = b"\0".join(parts)
        if self._bytes is not None:
            return self._bytes in joined
        try:
            return not self._texts or self._shows_text(joined.decode())
        except UnicodeDecodeError:  # such a part shows its bytes too
            return True

    def _has_text_in_headers(self, record: record_pb2.Record) -> bool:
        parts = _header_parts(record)
        return bool(parts) and self.may_have_text(parts) and any(self._has_text(part, None) for part in parts)

    def _has_key(self, record: record_pb2.Record, decode: Decode) -> bool:
        if record.key == self._key:
            return record.HasField("key")
        shown = decode(record.key)
        return shown is not None and _without_layout(shown) == self._shown_key

    def _has_text(self, data: bytes, shown: str | None) -> bool:
        if shown is None:
            try:
                shown = data.decode()
            except UnicodeDecodeError:
                shown = f"{data.hex()}\0{data.decode(errors='replace')}"
        return self._shows_text(shown)

    def _shows_text(self, shown: str) -> bool:
        shown = _caseless(shown)
        has_word = any(map(shown.__contains__, self._words))
        return has_word and any(map(" ".join(shown.split()).__contains__, self._texts))


def _header_parts(record: record_pb2.Record) -> list[bytes]:
    return [part for header in record.headers[:] for part in (header.key.encode(), header.value)]


def _folded(text: str) -> str:
    """Return a text without the differences of case, white space and composed letters."""
    return " ".join(_caseless(text).split())


def _caseless(text: str) -> str:
    return unicodedata.normalize("NFC", text.casefold())


def _without_layout(text: str) -> str:
    """Return a JSON object or array in one spelling, and any other text as it is."""
    try:
        return json.dumps(json.loads(text, parse_float=str), sort_keys=True) if text.startswith(("{", "[")) else text
    except ValueError, RecursionError:
        return text
