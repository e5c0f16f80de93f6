"""Validates values against a JSON Schema. Pure: a `$ref` is never fetched, not even from a file.

jsonschema-rs passes the values that are valid by the specification. jsonschema judges the others, as Python programs
read a schema: with the patterns of `re`, `multipleOf` by a division of floats, and NaN as a number. It also names the
problem, because jsonschema-rs copies the value for each rule that it breaks: gigabytes for one record and a `oneOf`.
`format`, `contentEncoding` and `contentMediaType` only describe a value.

jsonschema-rs follows a value by recursion without a limit, so it gets none whose depth could overflow the stack. It
swallows what its calls into Python raise, such as KeyboardInterrupt, so it makes none.
"""

import json
import logging
import math
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property, lru_cache, partial
from typing import Any
from urllib.parse import quote, unquote, urldefrag, urljoin, urlsplit, uses_relative

from penstock._listing import without_lazy_imports
from penstock.client.errors import InvalidSchemaError
from penstock.client.schemas.codec import MAX_VALUE_DEPTH, SchemaText, TooDeepError, check_json_depth, library
from penstock.client.schemas.json_branches import nodes_in
from penstock.client.schemas.json_steps import REFERENCES, most_steps
from penstock.protocol.reasons import Reason
from penstock.protocol.schemas.json_drafts import dialect_note, draft_of, objects_in
lazy from penstock.protocol.schemas import json_meta

__dir__ = without_lazy_imports(globals())

_BASE = "https://schema.invalid/"
"""What relative URIs start from."""
_ROOT = f"{_BASE}(root)"
_RECURSIVE = REFERENCES | {"uniqueItems"}
"""The keywords with which jsonschema-rs may go deeper into a value than its schema is."""
_MOST_STEPS = 10_000
"""How many steps through a schema jsonschema-rs may take inside one another. Each takes about 200 bytes of stack."""
_LONE_PERCENT = re.compile(r"%(?![0-9A-Fa-f]{2})")


class JsonValidator:
    """The validator of one schema. Used from several threads."""

    def __init__(self, schema: SchemaText) -> None:
        """Raises InvalidSchemaError."""
        rs, self._schema = library("jsonschema_rs", "JSON Schema"), schema
        try:
            root, used = json.loads(schema.text), documents_of(schema.uses)
            json_meta.check(root, draft_of(root), "#", with_formats=False)
            if note := dialect_note(root):
                logging.getLogger("penstock.client").warning("%s", note)
            self._quick_depth = min(MAX_VALUE_DEPTH, _MOST_STEPS // most_steps([root, *used.values()]))
            self._passes = _quick_test(root, used) if self._quick_depth else None
            if self._passes is None:
                _check_in_python(self._in_python)
        except (ValueError, RecursionError, rs.ReferencingError) as error:
            text = getattr(error, "message", str(error)).replace(_BASE, "")
            raise InvalidSchemaError(Reason.INVALID_SCHEMA, f"the text is no JSON Schema: {text}") from error
        self._is_recursive = any(not _RECURSIVE.isdisjoint(one) for one in objects_in(root))

    @cached_property
    def _in_python(self) -> Any:
        """Made when it is needed, since the import of jsonschema takes longer than most commands."""
        return _python_validator(json.loads(self._schema.text), documents_of(self._schema.uses))

    def check(self, value: Any, text: bytes) -> None:
        """Raise ValueError with the first problem of a value, and where it is. `text` is the value's JSON."""
        try:
            if self._is_recursive:
                check_json_depth(value, text, self._quick_depth)
            if self._passes is not None and self._passes(value):
                return
        except TooDeepError:
            check_json_depth(value, text)
        except ValueError:
            pass  # jsonschema-rs takes no subclass of str or float, and no number as a key, but `json` does
        problems = self._in_python.iter_errors
        try:
            problem = next(problems(json.loads(text)), None)
        except Exception as error:  # such as those of `re`, of recursion, and of a division of NaN
            raise ValueError(str(error)) from error
        if problem is not None:
            where = ".".join(map(str, problem.absolute_path)) or "the value"
            raise ValueError(f"{where}: {problem.message}")


def documents_of(uses: Mapping[str, SchemaText]) -> dict[str, Any]:
    """Return the parsed schemas that a schema refers to, also through others, by their names."""
    documents: dict[str, Any] = {}
    for name, used in uses.items():
        documents |= documents_of(used.uses)
        documents[name] = json.loads(used.text)
    return documents


def _ids_of(node: Any) -> list[str]:
    return [uri for word in ("$id", "id") if isinstance(uri := node.get(word), str)] if isinstance(node, dict) else []


def _by_uri(base: str, root: Any, used: Mapping[str, Any], quoted: Callable[[str], str] = str) -> dict[str, Any]:
    """Return the references by their URIs. As in the registry, a reference's name counts from every document."""
    bases = {base, *(urljoin(base, uri) for document in (root, *used.values()) for uri in _ids_of(document))}
    return {urldefrag(urljoin(start, quoted(name))).url: one for name, one in used.items() for start in bases}


# ---- The schema and its references, as jsonschema-rs takes them.


def _quick_test(root: Any, used: Mapping[str, Any]) -> Callable[[Any], bool] | None:
    """Return the test by the specification, or None if jsonschema-rs cannot read the schema. It changes the documents.

    Raises what that library does for a `$ref` that leads nowhere in its document.
    """
    rs, draft, pointers = library("jsonschema_rs", "JSON Schema"), draft_of(root), set()
    if len({urljoin(_BASE, _quoted(name)) for name in used}) < len(used):  # such as a.json and ../a.json
        return None
    for document in (one for one in (root, *used.values()) if isinstance(one, dict)):
        document["$schema"] = draft_of(document, draft).uri
        pointers |= _adapt(list(nodes_in(document)), used)
    missing = partial(_missing_document, pointers)  # without a retriever, the library would fetch it
    try:
        test: Callable[[Any], bool] = rs.validator_for(
            {"$schema": draft.uri, "$ref": _ROOT},
            registry=rs.Registry([(_ROOT, root), *_by_uri(_BASE, root, used, _quoted).items()], retriever=missing),
            retriever=missing,
            validate_formats=False,
        ).is_valid
    except ValueError as error:
        if isinstance(error, rs.ValidationError) and error.kind.name == "$ref":
            raise
        return None
    return test


def _adapt(nodes: list[dict[str, Any]], used: Mapping[str, Any]) -> set[str]:
    """Change the nodes of a document for jsonschema-rs. Return the pointers into other documents."""
    pointers = set()
    has_opaque_id = any(urlsplit(_quoted(uri)).scheme not in uses_relative for node in nodes for uri in _ids_of(node))
    for node in nodes:
        name = node["$ref"].partition("#")[0] if isinstance(node.get("$ref"), str) else ""
        for word in ("$ref", "$id", "id"):
            if isinstance(node.get(word), str):
                node[word] = _quoted(node[word])
        for word in ("contentEncoding", "contentMediaType"):
            if isinstance(node.get(word), str):
                del node[word]
        if name:
            pointers.add(node["$ref"].partition("#")[2])
        if has_opaque_id and name in used:  # no name is relative to urn:shop:order
            node["$ref"] = urljoin(_BASE, node["$ref"])
    return pointers


def _quoted(uri: str) -> str:
    """Escape what generators leave in URIs, as in `#/$defs/List<Order>`."""
    return "#".join(quote(part, safe="%/:?@!$&'()*+,;=") for part in _LONE_PERCENT.sub("%25", uri).split("#", 1))


def _missing_document(pointers: set[str], _uri: str) -> dict[str, Any]:
    """Return a schema that refuses the values that reach it, also through one of the pointers."""
    document: dict[str, Any] = {}
    for pointer in ("", *pointers):
        node = document
        for step in unquote(pointer).split("/")[1:]:
            node = node.setdefault(step.replace("~1", "/").replace("~0", "~"), {})
        node.update(type="null", enum=[0])
    return document


# ---- The same for jsonschema. A value may need both readings, so two of its keywords ask jsonschema-rs as well.


def _python_validator(root: Any, used: Mapping[str, Any]) -> Any:
    """Return the validator of jsonschema. It changes the documents."""
    validators, draft = library("jsonschema.validators", "JSON Schema"), draft_of(root)
    specification_with = library("referencing.jsonschema", "JSON Schema").specification_with
    resources = [
        (uri, specification_with(draft_of(one, draft).uri).create_resource(one))
        for uri, one in _by_uri("", root, used).items()
    ]
    for document in (one for one in (root, *used.values()) if isinstance(one, dict)):
        if (own := draft_of(document, draft)) is draft:
            document.pop("$schema", None)  # with it, the library would go back to its own keywords
        else:
            document["$schema"] = own.uri
    usual = validators.validator_for({"$schema": draft.uri})
    keywords: dict[str, _Keyword] = {"$ref": _reference, "pattern": _pattern, "multipleOf": _multiple_of}
    kind = validators.extend(usual, {word: partial(one, usual.VALIDATORS[word]) for word, one in keywords.items()})
    return kind(root, registry=library("referencing", "JSON Schema").Registry().with_resources(resources))


def _check_in_python(validator: Any) -> None:
    """Raise ValueError if jsonschema cannot read its schema."""
    try:
        validator.check_schema(validator.schema)
    except library("jsonschema", "JSON Schema").SchemaError as error:
        raise ValueError(error.message) from error


type _Keyword = Callable[..., Iterator[Any]]
"""A keyword of jsonschema. It gets the validator, its argument, the value and the schema, and yields the problems."""


def _reference(usual: _Keyword, validator: Any, uri: str, value: Any, schema: Any) -> Iterator[Any]:
    try:
        yield from usual(validator, uri, value, schema)
    except library("referencing.exceptions", "JSON Schema").Unresolvable:
        yield _problem(f"the `$ref` {uri!r} leads to no schema here or in a reference")


def _pattern(usual: _Keyword, validator: Any, pattern: str, value: Any, schema: Any) -> Iterator[Any]:
    try:
        yield from usual(validator, pattern, value, schema)
    except re.error:  # it has what only JavaScript knows
        if not _specified("pattern", pattern)(value):
            yield _problem(f"{value!r} does not match {pattern!r}")


def _multiple_of(usual: _Keyword, validator: Any, step: float, value: Any, schema: Any) -> Iterator[Any]:
    """19.99 is a multiple of 0.01 by its digits, and 35 * 0.01 by a division of floats."""
    problems = list(usual(validator, step, value, schema))
    if problems and not (-math.inf < value < math.inf and _specified("multipleOf", step)(value)):
        yield from problems


@lru_cache(64)
def _specified(keyword: str, argument: str | float) -> Any:
    return library("jsonschema_rs", "JSON Schema").validator_for({keyword: argument}).is_valid


def _problem(text: str) -> Any:
    return library("jsonschema", "JSON Schema").ValidationError(text)
