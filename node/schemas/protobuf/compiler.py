"""Compiles a Protobuf schema and its imports into descriptors, as protoc would, for the schema registry.

It reads no file: an import is looked up by name among the well-known files and the schema's references.
"""

import functools
import importlib
from bisect import bisect_right
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.descriptor_pool import DescriptorPool

from penstock.node.schemas.format import ReferencedSchema, SchemaParseError
from penstock.node.schemas.protobuf import linking, printing
from penstock.node.schemas.protobuf.linking import Kind, names_of, resolve
from penstock.node.schemas.protobuf.parsing import read

# ---- known files
#
# The files that a schema may import without a reference: Protobuf's own, Google's common types, and Confluent's.

_PROTOBUF = "any api descriptor duration empty field_mask source_context struct timestamp type wrappers"
_TYPES = (
    "calendar_period color date datetime dayofweek decimal expr fraction interval latlng localized_text money month"
    " phone_number postal_address quaternion timeofday"
)
_MODULES = {f"google/protobuf/{name}.proto": f"google.protobuf.{name}_pb2" for name in _PROTOBUF.split()} | {
    f"google/type/{name}.proto": f"google.type.{name}_pb2" for name in _TYPES.split()
}

CONFLUENT = {
    "confluent/meta.proto": """
        syntax = "proto3";
        package confluent;
        import "google/protobuf/descriptor.proto";
        option go_package = "../confluent";
        message Meta {
          string doc = 1;
          map<string, string> params = 2;
          repeated string tags = 3;
          repeated Rule rules = 4;
        }
        message Rule {
          string name = 1;
          string doc = 2;
          string expr = 3;
          string sql = 4;
        }
        extend google.protobuf.FileOptions { Meta file_meta = 1088; }
        extend google.protobuf.MessageOptions { Meta message_meta = 1088; }
        extend google.protobuf.FieldOptions { Meta field_meta = 1088; }
        extend google.protobuf.EnumOptions { Meta enum_meta = 1088; }
        extend google.protobuf.EnumValueOptions { Meta enum_value_meta = 1088; }
    """,
    "confluent/type/decimal.proto": """
        syntax = "proto3";
        package confluent.type;
        message Decimal {
          bytes value = 1; // the number without its point: two's complement, big-endian
          uint32 precision = 2;
          int32 scale = 3;
        }
    """,
    "confluent/type/variant.proto": """
        syntax = "proto3";
        package confluent.type;
        message Variant {
          bytes metadata = 1;
          bytes value = 2;
        }
    """,
    # The former path of the decimal type.
    "confluent/types/decimal.proto": """
        syntax = "proto3";
        import public "confluent/type/decimal.proto";
    """,
}

_FEATURES = {
    "google/protobuf/cpp_features.proto": """CppFeatures cpp = 1000; } message CppFeatures {
        bool legacy_closed_enum = 1; StringType string_type = 2; bool enum_name_uses_string_view = 3;
        enum StringType { STRING_TYPE_UNKNOWN = 0; VIEW = 1; CORD = 2; STRING = 3; }""",
    "google/protobuf/java_features.proto": """JavaFeatures java = 1001; } message JavaFeatures {
        bool legacy_closed_enum = 1; Utf8Validation utf8_validation = 2; bool large_enum = 3;
        NestInFileClassFeature.NestInFileClass nest_in_file_class = 5;
        enum Utf8Validation { UTF8_VALIDATION_UNKNOWN = 0; DEFAULT = 1; VERIFY = 2; }
        message NestInFileClassFeature { enum NestInFileClass { NEST_IN_FILE_CLASS_UNKNOWN = 0; NO = 1; YES = 2; } }""",
    "google/protobuf/go_features.proto": """GoFeatures go = 1002; } message GoFeatures {
        bool legacy_unmarshal_json_enum = 1; APILevel api_level = 2; StripEnumPrefix strip_enum_prefix = 3;
        enum APILevel { API_LEVEL_UNSPECIFIED = 0; API_OPEN = 1; API_HYBRID = 2; API_OPAQUE = 3; }
        enum StripEnumPrefix { STRIP_ENUM_PREFIX_UNSPECIFIED = 0; STRIP_ENUM_PREFIX_KEEP = 1;
          STRIP_ENUM_PREFIX_GENERATE_BOTH = 2; STRIP_ENUM_PREFIX_STRIP = 3; }""",
}
"""The features of single languages, which Python's library lacks. Each text is the middle of `_FEATURE_FILE`."""
_FEATURE_FILE = """edition = "2023"; package pb; import "google/protobuf/descriptor.proto";
    extend google.protobuf.FeatureSet { %s }"""


@functools.cache
def generated(path: str) -> FileDescriptorProto | None:
    """Return a known file that a Python package has compiled. None: it has no such file."""
    if path not in _MODULES:
        return None
    file = FileDescriptorProto()
    importlib.import_module(_MODULES[path]).DESCRIPTOR.CopyToProto(file)
    return file


# ---- checks
# Checks for what protoc refuses but the library that links descriptors accepts.

type _Ranges = list[tuple[int, int]]
"""Ranges of numbers in ascending order, each as its first and last number."""

_NOT_PACKABLE = (
    FieldDescriptorProto.TYPE_STRING,
    FieldDescriptorProto.TYPE_BYTES,
    FieldDescriptorProto.TYPE_MESSAGE,
    FieldDescriptorProto.TYPE_GROUP,
)


def check(file: FileDescriptorProto) -> None:
    """Raise SchemaParseError for a file that breaks a rule of the language."""
    _check_fields(file.extension)
    for message in file.message_type:
        _check_message(message)
    for enum in file.enum_type:
        _check_enum(enum)
    for service in file.service:
        if len({method.name for method in service.method}) < len(service.method):
            raise SchemaParseError(f"The service `{service.name}` has two methods of one name")


def _check_message(message: DescriptorProto) -> None:
    _check_fields(message.field)
    _check_fields(message.extension)
    if message.reserved_range or message.extension_range:
        numbers = [(one.start, one.end - 1) for one in message.reserved_range]
        numbers += [(one.start, one.end - 1) for one in message.extension_range]
        _check_numbers(message.name, _ranges(message.name, numbers), message.field)
    if message.reserved_name:
        _check_names(message.name, message.reserved_name, message.field)
    for nested in message.nested_type:
        _check_message(nested)
    for enum in message.enum_type:
        _check_enum(enum)


def _check_fields(fields: Iterable[FieldDescriptorProto]) -> None:
    for field in fields:
        packable = field.label == field.LABEL_REPEATED and field.type not in _NOT_PACKABLE
        if field.HasField("options") and field.options.packed and not packable:
            raise SchemaParseError(f"`{field.name}` cannot be packed: only repeated numbers, bools and enums can")
        if field.extendee and field.label == field.LABEL_REQUIRED:
            raise SchemaParseError(f"The extension `{field.name}` cannot be required")


def _check_enum(enum: Any) -> None:
    ranges = _ranges(enum.name, [(one.start, one.end) for one in enum.reserved_range])
    _check_numbers(enum.name, ranges, enum.value)
    _check_names(enum.name, enum.reserved_name, enum.value)
    aliases = len({value.number for value in enum.value}) < len(enum.value)
    if aliases and not enum.options.allow_alias:
        raise SchemaParseError(f"Two values of `{enum.name}` have one number, without the option `allow_alias`")


def _ranges(name: str, ranges: _Ranges) -> _Ranges:
    ranges.sort()
    if any(one[1] >= other[0] for one, other in pairwise(ranges)):
        raise SchemaParseError(f"Numbers of `{name}` are reserved twice, or reserved and for extensions")
    return ranges


def _check_numbers(name: str, ranges: _Ranges, elements: Sequence[Any]) -> None:
    for element in elements if ranges else ():
        index = bisect_right(ranges, (element.number, 2**31)) - 1
        if index >= 0 and element.number <= ranges[index][1]:
            raise SchemaParseError(f"`{name}.{element.name}` has the number {element.number}, which is reserved")


def _check_names(name: str, reserved: Collection[str], elements: Sequence[Any]) -> None:
    names = set(reserved)
    for element in elements if names else ():
        if element.name in names:
            raise SchemaParseError(f"`{name}.{element.name}` has a name that is reserved")


# ---- the compiler

MAX_IMPORT_DEPTH = 50
"""The maximum length of a chain of imports."""
MAX_TYPES = 20_000
"""The maximum number of messages, enums and extensions, including those of imported files."""


@dataclass(frozen=True, slots=True)
class CompiledProtoFile:
    """A file, and what its names mean."""

    file: FileDescriptorProto
    names: Mapping[str, Kind]
    """The names that importers of the file see: its own, and those of its public imports."""
    visible: Mapping[str, Kind]
    """The names that are visible inside the file."""


class ProtoCompiler:
    """A compiler of files into one descriptor pool."""

    def __init__(self, references: Sequence[ReferencedSchema]) -> None:
        self.pool = DescriptorPool()
        features = {path: _FEATURE_FILE % text for path, text in _FEATURES.items()}  # a reference may have newer ones
        self._texts = features | {reference.name: reference.text for reference in references}
        self._done: dict[str, CompiledProtoFile] = {}
        self._under_way: list[str] = []
        self._types = 0

    def compile(self, text: str, name: str) -> CompiledProtoFile:
        """Compile a text under a name. Raises SchemaParseError."""
        source = read(text, name)
        own_names = names_of(source.file)
        self._types += len(own_names)
        if self._types > MAX_TYPES:
            raise SchemaParseError(f"The schema and its references define more than {MAX_TYPES:,} types")
        visible = self._visible(source.file, own_names)
        resolve(source, visible)
        linking.set_standard(source)
        check(source.file)
        self._add(source.file)
        linking.set_custom(source, visible, self.pool)
        return CompiledProtoFile(source.file, self._exported(source.file, own_names), visible)

    def print(self, file: FileDescriptorProto) -> str:
        """Return the text of a descriptor. Raises SchemaParseError."""
        return printing.write(file, self._visible(file, names_of(file)), self.pool)

    def linked(self, compiled: CompiledProtoFile) -> FileDescriptor:
        """Return the file with its types linked."""
        return self.pool.FindFileByName(compiled.file.name)

    def _visible(self, file: FileDescriptorProto, own_names: dict[str, Kind]) -> dict[str, Kind]:
        visible: dict[str, Kind] = {}
        self._under_way.append(file.name)
        for path in file.dependency:
            visible.update(self._import(path).names)
        self._under_way.pop()
        return visible | own_names

    def _exported(self, file: FileDescriptorProto, own_names: dict[str, Kind]) -> dict[str, Kind]:
        exported: dict[str, Kind] = {}
        for index in file.public_dependency:
            exported.update(self._done[file.dependency[index]].names)
        return exported | own_names

    def _import(self, path: str) -> CompiledProtoFile:
        if path in self._under_way:
            raise SchemaParseError(f"Circular import: {' > '.join([*self._under_way, path])[:500]}")
        if len(self._under_way) > MAX_IMPORT_DEPTH:
            raise SchemaParseError(f"More than {MAX_IMPORT_DEPTH} files import one another")
        if path not in self._done:
            self._done[path] = self._known(path) or self._referenced(path)
        return self._done[path]

    def _known(self, path: str) -> CompiledProtoFile | None:
        """Return a well-known file, or None. No reference may replace one: the option classes are built from them."""
        if path in CONFLUENT:
            return self.compile(CONFLUENT[path], path)
        file = generated(path)
        if file is None:
            return None
        own_names = names_of(file)
        visible = self._visible(file, own_names)
        self._add(file)
        return CompiledProtoFile(file, self._exported(file, own_names), visible)

    def _referenced(self, path: str) -> CompiledProtoFile:
        if path not in self._texts:
            raise SchemaParseError(f"`{path[:200]}` is imported, but no reference has this name")
        try:
            return self.compile(self._texts[path], path)
        except SchemaParseError as error:
            raise SchemaParseError(f"in `{path[:200]}`: {error}") from error

    def _add(self, file: FileDescriptorProto) -> None:
        try:
            self.pool.AddSerializedFile(file.SerializeToString())
        except (TypeError, ValueError) as error:
            raise SchemaParseError(
                str(error).removeprefix("Couldn't build proto file into descriptor pool: ")
            ) from error
