"""Avro for the registry: from the text that a client sends to the stored and the normalized text. Pure."""

from collections.abc import Iterable, Mapping, Sequence

from penstock.node.schemas.avro.compatibility import compare
from penstock.node.schemas.format import CompatibilityProblem, ParsedSchema, ReferencedSchema, SchemaParseError
from penstock.node.schemas.json_text import check_size, read_json, write_json
from penstock.protocol.schemas.avro_parsing import AvroSchemaParser, FieldDefaultChecker, check_finite, check_names
from penstock.protocol.schemas.avro_types import (
    NO_DEFAULT,
    AvroArrayOrMap,
    AvroEnum,
    AvroField,
    AvroFixed,
    AvroPrimitive,
    AvroRecord,
    AvroUnion,
    Type,
)

# ---- the stored text
#
# Writes types as JSON values.
#
# Attributes stand in the order in which Avro's Java library writes them, so a schema has the same text whichever
# client registers it.


class AvroSchemaWriter:
    """A writer of a schema as a JSON value. The types in `known` are only named."""

    def __init__(self, known: Iterable[str], normalize: bool) -> None:
        self._known = set(known)
        self._normalize = normalize
        """Whether to write full names, and to sort attributes that have no order of their own."""

    def write(self, type_: Type, namespace: str = "") -> object:
        """Return the JSON value of a type. `namespace` is that of the enclosing type."""
        if isinstance(type_, AvroPrimitive):
            return {"type": type_.kind, **self._others(type_.attributes)} if type_.attributes else type_.kind
        if isinstance(type_, AvroUnion):
            return [self.write(branch, namespace) for branch in type_.branches]
        if isinstance(type_, AvroArrayOrMap):
            attribute = "items" if type_.kind == "array" else "values"
            return {"type": type_.kind, attribute: self.write(type_.items, namespace), **self._others(type_.attributes)}
        if type_.name in self._known:
            return self._name(type_.name, namespace)
        self._known.add(type_.name)
        return self._definition(type_, namespace)

    def _definition(self, type_: AvroRecord | AvroEnum | AvroFixed, outer: str) -> object:
        namespace = type_.name.rpartition(".")[0]
        value: dict[str, object] = {"type": "error" if isinstance(type_, AvroRecord) and type_.is_error else type_.kind}
        value["name"] = type_.name if self._normalize else type_.simple_name
        if namespace != outer and not (self._normalize and namespace):
            value["namespace"] = namespace
        if type_.doc is not None:
            value["doc"] = type_.doc
        if isinstance(type_, AvroRecord):
            value["fields"] = [self._field(field, namespace) for field in type_.fields]
        elif isinstance(type_, AvroFixed):
            value["size"] = type_.size
        else:
            value["symbols"] = type_.symbols
            if type_.default is not None:
                value["default"] = type_.default
        value.update(self._others(type_.attributes))
        if type_.aliases:
            value["aliases"] = self._aliases([self._name(alias, namespace) for alias in type_.aliases])
        return value

    def _field(self, field: AvroField, namespace: str) -> object:
        value: dict[str, object] = {"name": field.name, "type": self.write(field.type, namespace)}
        if field.doc is not None:
            value["doc"] = field.doc
        if field.default is not NO_DEFAULT:
            value["default"] = field.default
        if field.order != "ascending":
            value["order"] = field.order
        if field.aliases:
            value["aliases"] = self._aliases(field.aliases)
        value.update(self._others(field.attributes))
        return value

    def _name(self, name: str, namespace: str) -> str:
        """Return the name by which a type is known in a namespace."""
        type_namespace, _, simple = name.rpartition(".")
        return simple if type_namespace == namespace and not self._normalize else name

    def _aliases(self, aliases: Sequence[str]) -> Sequence[str]:
        unique = dict.fromkeys(aliases)
        return sorted(unique) if self._normalize else list(unique)

    def _others(self, attributes: Mapping[str, object]) -> Mapping[str, object]:
        return dict(sorted(attributes.items())) if self._normalize else attributes


# ---- the format


class AvroFormat:
    """The `SchemaFormat` of Avro."""

    def parse(self, text: str, references: Sequence[ReferencedSchema]) -> ParsedSchema:
        """Parse a schema. A reference's name is that of a type that it defines."""
        check_size([text, *(reference.text for reference in references)])
        parser = AvroSchemaParser()
        for reference in {reference.text: reference for reference in references}.values():
            try:
                parser.parse(read_json(reference.text))
            except SchemaParseError as error:
                raise SchemaParseError(f"In the reference {reference.name}: {error}") from None
        known = list(parser.names)
        type_ = parser.parse(read_json(text))
        return ParsedSchema(
            text=write_json(AvroSchemaWriter(known, normalize=False).write(type_)),
            normalized=write_json(AvroSchemaWriter(known, normalize=True).write(type_)),
            content=type_,
            flaw=_flaw(list(parser.names.values()), len(known)),
        )

    def problems(self, reader: ParsedSchema, writer: ParsedSchema) -> Sequence[CompatibilityProblem]:
        """Return why a reader cannot resolve what a writer wrote, by the specification's rules."""
        return compare(_content(reader), _content(writer))


def _flaw(types: Sequence[AvroRecord | AvroEnum | AvroFixed], referred: int) -> str:
    """Return why the types may not be registered as a new schema, or "". Older Avro libraries lack these checks.

    The first `referred` types come from references, which are registered already: their flaws are not those of the
    schema.
    """
    own_types = types[referred:]
    records = [type_ for type_ in own_types if isinstance(type_, AvroRecord)]
    try:
        check_names(own_types)
        check_finite([type_ for type_ in types if isinstance(type_, AvroRecord)], records)
        FieldDefaultChecker().check(records)
    except SchemaParseError as error:
        return str(error)
    return ""


def _content(schema: ParsedSchema) -> Type:
    content = schema.content
    if not isinstance(content, AvroPrimitive | AvroArrayOrMap | AvroUnion | AvroRecord | AvroEnum | AvroFixed):
        raise TypeError("This schema was not parsed as Avro")
    return content
