"""The tokens of .proto text: a cursor over them, and the values of literals."""

import re
import string
import struct
from collections.abc import Collection
from itertools import islice

from google.protobuf.descriptor_pb2 import FieldDescriptorProto as Field

from penstock.node.schemas.format import SchemaParseError

_TOKEN = re.compile(
    r"""(?:\s++ | //[^\n]*+ | /\*.*?\*/)*+
    ( [A-Za-z_]\w*+
    | 0[xX][0-9a-fA-F]++ (?!\w)
    | (?:\d++(?:\.\d*+)?+ | \.\d++) (?:[eE][+-]?+\d++)?+ [fF]?+ (?![\w.])
    | "(?:[^"\\\n]|\\.)*+" | '(?:[^'\\\n]|\\.)*+'
    | [{}()\[\]<>;:=,.+-] | /(?!\*)
    | \d[\w.]*+
    | .++
    | \Z )""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
"""Invalid input, such as an unterminated string, forms one token with all that follows, so a text is scanned once."""
_STARTS = frozenset(string.ascii_letters + string.digits + "_{}()[]<>;:=,./+-")
_STRING = re.compile(r""" "(?:[^"\\\n]|\\.)*+" | '(?:[^'\\\n]|\\.)*+' """, re.VERBOSE | re.DOTALL)
_IDENTIFIER = re.compile(r"[A-Za-z_]\w*", re.ASCII)
_ESCAPES = {"a": 7, "b": 8, "f": 12, "n": 10, "r": 13, "t": 9, "v": 11, "\\": 92, "'": 39, '"': 34, "?": 63}
_ESCAPE = re.compile(
    rb"\\(?:([abfnrtv\\'\"?]) | ([0-7]{1,3}) | [xX]([0-9a-fA-F]{1,2}) | u([0-9a-fA-F]{4}) | U([0-9a-fA-F]{8}) | (.) )",
    re.VERBOSE | re.DOTALL,
)


def is_identifier(text: str) -> bool:
    """Whether this is a name without dots."""
    return _IDENTIFIER.fullmatch(text) is not None


def _is_token(text: str) -> bool:
    if text[0] in ("'", '"'):
        return _STRING.fullmatch(text) is not None
    return text[0] in _STARTS and text[:2] != "/*"


class ProtoTokenizer:
    """A cursor over the tokens of a text. The last token is "", and the cursor never moves past it."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._texts: list[str] = _TOKEN.findall(text)
        self._next = 0
        last = self._texts[-2] if len(self._texts) > 1 else ""
        if last and not _is_token(last):
            self._next = len(self._texts) - 2
            raise self.error(f"{self._shown()} has no meaning here")

    @property
    def peek(self) -> str:
        """The next token."""
        return self._texts[self._next]

    @property
    def after(self) -> str:
        """The token after the next one."""
        return self._texts[min(self._next + 1, len(self._texts) - 1)]

    @property
    def mark(self) -> int:
        """The index of the next token, for `error`."""
        return self._next

    def take(self) -> str:
        """Return the next token and go on."""
        token = self._texts[self._next]
        if token:
            self._next += 1
        return token

    def accept(self, token: str) -> bool:
        """Take this token, if it is the next one."""
        if self._texts[self._next] != token:
            return False
        self._next += 1
        return True

    def expect(self, token: str) -> None:
        """Take this token. Raises SchemaParseError if another one is next."""
        if self._texts[self._next] != token:
            raise self.error(f"expected `{token}`, found {self._shown()}")
        self._next += 1

    def _shown(self) -> str:
        return f"`{self.peek[:40].splitlines()[0]}`" if self.peek else "the end of the text"

    def error(self, message: str, mark: int | None = None) -> SchemaParseError:
        """Return an error at the token with the index `mark`, by default the next one."""
        index = self._next if mark is None else mark
        start = next(islice(_TOKEN.finditer(self._text), index, None)).start(1)
        line = self._text.count("\n", 0, start) + 1
        column = start - self._text.rfind("\n", 0, start)
        return SchemaParseError(f"Line {line}, column {column}: {message}")

    def identifier(self, what: str) -> str:
        """Take a name without dots."""
        token = self.peek
        if not (token[:1].isalpha() or token[:1] == "_"):
            raise self.error(f"expected {what}, found {self._shown()}")
        self._next += 1
        return token

    def full_name(self, what: str) -> str:
        """Take a name with dots, perhaps with one before it."""
        parts = ["." if self.accept(".") else "", self.identifier(what)]
        while self.accept("."):
            parts += (".", self.identifier(what))
        return "".join(parts)

    def integer(self, what: str, allowed: range) -> int:
        """Take a whole number, with its sign if negative ones are allowed."""
        mark = self._next
        negative = allowed.start < 0 and self.accept("-")
        number = whole(self.peek)
        if number is None:
            raise self.error(f"expected {what}, found {self._shown()}")
        self._next += 1
        number = -number if negative else number
        if number not in allowed:
            raise self.error(f"{what} must be from {allowed.start} to {allowed.stop - 1}", mark)
        return number

    def string(self, what: str) -> bytes:
        """Take one string, or several in a row as one."""
        if self.peek[:1] not in ("'", '"'):
            raise self.error(f"expected {what}, found {self._shown()}")
        mark = self._next
        parts: list[bytes] = []
        while self.peek[:1] in ("'", '"') and self.peek:
            parts.append(self.take()[1:-1].encode())
        try:
            return b"".join(unescaped(part) for part in parts)
        except (ValueError, OverflowError) as error:
            raise self.error("the string has an escape that is not valid", mark) from error

    def text(self, what: str) -> str:
        """Take a string that is UTF-8."""
        mark = self._next
        try:
            return self.string(what).decode()
        except UnicodeDecodeError as error:
            raise self.error(f"{what} is not UTF-8", mark) from error

    def list_of(self, closing: Collection[str]) -> bool:
        """After an element of a list, return whether another one follows. The closing token is not consumed."""
        if self.accept(","):
            return True
        if self.peek not in closing:
            raise self.error(f"expected `,` or `{'` or `'.join(closing)}`, found {self._shown()}")
        return False


def unescaped(text: bytes) -> bytes:
    """Replace the escapes of a string. Raises ValueError or OverflowError if one is not valid."""
    return _ESCAPE.sub(_unescape, text)


def _unescape(match: re.Match[bytes]) -> bytes:
    simple, octal, hexadecimal, short, long, other = match.groups()
    if simple:
        return bytes([_ESCAPES[simple.decode()]])
    if octal:
        return bytes([int(octal, 8)])
    if hexadecimal:
        return bytes([int(hexadecimal, 16)])
    if other:
        raise ValueError(other)
    return chr(int(short or long, 16)).encode()


def whole(token: str) -> int | None:
    """Return the value of a whole number: decimal, octal or hexadecimal. None: it is something else."""
    if not token.isdecimal() and token[:2] not in ("0x", "0X"):
        return None
    if len(token) > 40:
        return None
    try:
        if token[:2] in ("0x", "0X"):
            return int(token, 16)
        return int(token, 8) if token[0] == "0" else int(token)
    except ValueError:
        return None


# ---- default values
#
# Default values of fields, as a descriptor writes them.

_SIGNED_32 = (Field.TYPE_INT32, Field.TYPE_SINT32, Field.TYPE_SFIXED32)
_SIGNED_64 = (Field.TYPE_INT64, Field.TYPE_SINT64, Field.TYPE_SFIXED64)
_RANGES: dict[int, range] = {
    **dict.fromkeys(_SIGNED_32, range(-(2**31), 2**31)),
    **dict.fromkeys(_SIGNED_64, range(-(2**63), 2**63)),
    **dict.fromkeys((Field.TYPE_UINT32, Field.TYPE_FIXED32), range(2**32)),
    **dict.fromkeys((Field.TYPE_UINT64, Field.TYPE_FIXED64), range(2**64)),
}
_FLOAT = re.compile(r"[0-9.]++(?:[eE][+-]?[0-9]++)?", re.ASCII)
_WRITTEN_ESCAPES = {10: "\\n", 13: "\\r", 9: "\\t", 34: '\\"', 39: "\\'", 92: "\\\\"}


def default_value(type_: int | None, text: str) -> str | None:
    """Return the descriptor's form of a default in .proto text. None: the type has no such value.

    `type_` is None for a message or enum type. Of these only enums have defaults, which are names of values.
    """
    if type_ is None:
        return text if is_identifier(text) else None
    if type_ in _RANGES:
        number = whole(text.removeprefix("-"))
        number = -number if number is not None and text.startswith("-") else number
        return str(number) if number is not None and number in _RANGES[type_] else None
    if type_ in (Field.TYPE_STRING, Field.TYPE_BYTES):
        return _string(type_, text)
    if type_ == Field.TYPE_BOOL:
        return text if text in ("true", "false") else None
    return _float(type_, text)


def _string(type_: int, text: str) -> str | None:
    if text[:1] not in ("'", '"'):
        return None
    try:
        tokens = ProtoTokenizer(text)
        return escaped(tokens.string("a string")) if type_ == Field.TYPE_BYTES else tokens.text("a string")
    except SchemaParseError:
        return None


def escaped(value: bytes) -> str:
    """Return bytes as a descriptor writes them: in ASCII, with escapes."""
    return "".join(_WRITTEN_ESCAPES.get(byte) or (chr(byte) if 32 <= byte < 127 else f"\\{byte:03o}") for byte in value)


def _float(type_: int, text: str) -> str | None:
    """`inf` and `nan` are numbers, and the literals of C may end with an f."""
    digits = text.removeprefix("-")
    number = whole(digits)
    if number is None and digits not in ("inf", "nan"):
        digits = digits.removesuffix("f").removesuffix("F")
        if not _FLOAT.fullmatch(digits):
            return None
    try:
        value = float(digits if number is None else number)
    except OverflowError:
        return None
    return shortest(type_, -value if text.startswith("-") else value)


def shortest(type_: int, value: float) -> str:
    """Return the number with as few digits as keep its value, by C's format %g."""
    digits, max_digits = (6, 9) if type_ == Field.TYPE_FLOAT else (15, 17)
    if type_ == Field.TYPE_FLOAT:
        value = _single(value)
    short = f"{value:.{digits}g}"
    is_exact = _single(float(short)) == value if type_ == Field.TYPE_FLOAT else float(short) == value
    return short if is_exact or value != value else f"{value:.{max_digits}g}"  # noqa: PLR0124 - NaN differs from itself


def _single(value: float) -> float:
    try:
        return float(struct.unpack("f", struct.pack("f", value))[0])
    except OverflowError:
        return float("inf") if value > 0 else float("-inf")
