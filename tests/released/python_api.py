"""The Python API: recorded as text, and what of a record is missing today.

An argument counts as there if calls that used it still bind. So arguments may be added, and may become optional.
"""

import ast
import dataclasses
import enum
import inspect
import pkgutil
import re
import typing
from collections.abc import Iterator, Mapping, Sequence
from importlib import import_module
from importlib.machinery import ExtensionFileLoader
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import Any

type Api = dict[str, dict[str, str]]
"""Module, then name (of a member: Class.member), then what it is."""

PUBLIC = ("penstock.client", "penstock.client.blocking", "penstock.testing")
"""Packages whose names are public; below them is what is internal."""
STUBS = "penstock.v1"
PROTOCOL = {
    "penstock.protocol.batch": (
        *("BatchHeader", "CorruptBatchError", "InvalidBatchError", "NewRecord", "ProducerStamp"),
        *("advance_sequence", "build", "crc_of", "header_of", "parse", "read", "seal"),
    ),
    "penstock.protocol.compression": ("COMPRESSIONS", "DecompressionError", "compress", "decompress"),
    "penstock.protocol.errors": ("PenstockError", "from_status"),
    "penstock.protocol.keys": ("murmur2", "partition_of"),
    "penstock.protocol.reasons": ("DOMAIN", "Code", "Outcome", "Reason"),
}
"""The public part of `penstock.protocol`: what the author of a client needs for batches, keys and errors."""
FIXTURES = {"penstock.testing.plugin": ("penstock_broker", "penstock_topic")}
"""The manual shows these without an import, because pytest finds them."""
IMPORT = re.compile(r"^ *(from penstock[\w.]* import (?:\([^)]*\)|.*))", re.MULTILINE)
SPECIAL = ("__aenter__", "__aiter__", "__await__", "__enter__", "__iter__", "__len__", "__getitem__", "__contains__")
KINDS = inspect.Parameter
"""Short for its five kinds."""


def record_api(checkout: Path) -> Api:
    """Record what is exported, listed in PROTOCOL, or imported by the manual, with all members and arguments."""
    names = {name: set(_own_names(import_module(name))) for name in (*PUBLIC, *modules_below(STUBS))}
    for module, listed in (*PROTOCOL.items(), *_documented(checkout)):
        names.setdefault(module, set()).update(listed)
    return {module: dict(_described(import_module(module), sorted(found))) for module, found in names.items()}


def record_imports() -> dict[str, list[str]]:
    """Record the names that are only promised to be there."""
    return {module: list(names) for module, names in FIXTURES.items()}


def _documented(checkout: Path) -> Iterator[tuple[str, list[str]]]:
    """Give the imports in the manual. An ADR is no part of it."""
    for page in (checkout / "README.md", *sorted((checkout / "docs").rglob("*.md"))):
        for text in () if page.parent.name == "adr" else IMPORT.findall(page.read_text()):
            found = typing.cast(ast.ImportFrom, ast.parse(text).body[0])
            yield str(found.module), [each.name for each in found.names if f"{found.module}.{each.name}" not in PUBLIC]


def missing_api(recorded: Api) -> list[str]:
    """Say what of the record is no longer there."""
    missing = []
    for name, described in recorded.items():
        module = import_module(name)
        today = dict(_described(module, _own_names(module)))
        for path, was in described.items():
            if problem := difference(was, today.get(path) or _still_there(module, path)):
                missing.append(f"{name}.{path}: {problem}")
    return missing


def missing_imports(recorded: Mapping[str, list[str]]) -> list[str]:
    """Say which modules and names can no longer be imported."""
    missing = []
    for name, names in recorded.items():
        try:
            module = import_module(name)
        except ImportError as error:
            missing.append(f"{name}: {error}")
        else:
            missing += [f"{name}.{each}" for each in names if not hasattr(module, each)]
    return missing


def modules_below(package: str) -> list[str]:
    """Name a package and all modules below it, but the compiled ones: not every installation has them."""
    found = pkgutil.walk_packages(import_module(package).__path__, f"{package}.")
    return [package, *sorted(each.name for each in found if not _is_compiled(each.name))]


def _is_compiled(module: str) -> bool:
    return isinstance(getattr(find_spec(module), "loader", None), ExtensionFileLoader)


def _defined(module: ModuleType) -> Iterator[str]:
    """Names that a module defines or lists in `__all__`; imported ones are not its own."""
    assert module.__file__ is not None
    with open(module.__file__) as source:
        tree = ast.parse(source.read())
    bound = {*getattr(module, "__all__", ())}
    for node in tree.body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef):
            bound.add(node.name)
        elif isinstance(node, ast.Assign | ast.AnnAssign):
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            bound |= {each.id for target in targets for each in ast.walk(target) if isinstance(each, ast.Name)}
    return (name for name in bound if not name.startswith("_"))


def _own_names(module: ModuleType) -> Sequence[str]:
    return getattr(module, "__all__", None) or sorted(_defined(module))


def _described(module: ModuleType, names: Sequence[str]) -> Iterator[tuple[str, str]]:
    for name in names:
        value = getattr(module, name)
        yield name, _kind(value)
        if inspect.isclass(value) and value.__module__.startswith("penstock.") and not _is_generated(module):
            yield from ((f"{name}.{member}", text) for member, text in _members(value))


def _is_generated(module: ModuleType) -> bool:
    """Say whether messages.py looks after what is in the module."""
    return "_pb2" in module.__name__


def _members(owner: type) -> Iterator[tuple[str, str]]:
    names = {name for name in dir(owner) if not name.startswith("_") or name in SPECIAL}
    names |= {name for each in owner.__mro__ for name in getattr(each, "__annotations__", ()) if name[0] != "_"}
    names |= set(_set_by_constructor(owner))
    for name in sorted(names):
        definer = next((each for each in owner.__mro__ if name in vars(each)), type(owner) if name[0] == "_" else owner)
        if not definer.__module__.startswith("penstock."):  # of tuples, exceptions, enumerations
            continue
        is_method = inspect.isfunction(vars(definer).get(name))  # its first argument is not the caller's
        value = getattr(owner, name, None)
        yield name, _kind(value, skip_first=is_method) if inspect.isroutine(value) else "attribute"
    client = import_module("penstock.client")  # it loads its names on demand, so `vars` would lack some
    for base in owner.__mro__[1:-1]:
        if base in (tuple, Exception, *(getattr(client, name) for name in client.__all__)):
            yield f"is {base.__name__}", "base"


def _set_by_constructor(owner: type) -> Iterator[str]:
    """Attributes without a declaration, as those of exceptions."""
    for each in owner.__mro__:
        if (
            "__init__" not in vars(each)
            or not each.__module__.startswith("penstock.")
            or dataclasses.is_dataclass(each)
            or typing.Protocol in each.__bases__
        ):
            continue
        tree = ast.parse(inspect.getsource(each))
        init = next(node for node in tree.body[0].body if getattr(node, "name", "") == "__init__")  # type: ignore[attr-defined]
        for node in ast.walk(init):
            if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store) and node.attr[0] != "_":
                yield node.attr


def _kind(value: Any, *, skip_first: bool = False) -> str:
    if inspect.isclass(value):
        return "class" if issubclass(value, enum.Enum) else f"class {_arguments(value)}".strip()
    if not inspect.isroutine(value):
        return "value"
    kind = "async def" if inspect.iscoroutinefunction(value) else "def"
    return f"{kind} {_arguments(value, skip_first=skip_first)}"


def _arguments(function: Any, *, skip_first: bool = False) -> str:
    """Write a signature as `(topic, *, key=...)`; what a TypedDict allows by `**options` is written out."""
    try:
        parameters = list(inspect.signature(function).parameters.values())[skip_first:]
    except ValueError:  # of a class without a constructor of its own
        return ""
    explicit = [parameter for each in parameters for parameter in _unpacked(function, each)]
    plain = [each.replace(annotation=KINDS.empty, default=each.default if _needs(each) else ...) for each in explicit]
    return str(inspect.Signature(plain)).replace("Ellipsis", "...")


def _needs(parameter: inspect.Parameter) -> bool:
    return parameter.default is KINDS.empty


def _unpacked(function: Any, parameter: inspect.Parameter) -> Iterator[inspect.Parameter]:
    if parameter.kind is KINDS.VAR_KEYWORD and typing.get_origin(parameter.annotation) is typing.Unpack:
        (options,) = typing.get_args(parameter.annotation)
        for name in options.__annotations__ if not hasattr(options, "__mro__") else typing.get_type_hints(options):
            default = KINDS.empty if name in options.__required_keys__ else ...
            yield inspect.Parameter(name, KINDS.KEYWORD_ONLY, default=default)
    else:
        yield parameter


def _still_there(module: ModuleType, path: str) -> str | None:
    """Describe what is importable but no longer listed, in `__all__` or among members."""
    value: Any = module
    for name in path.split("."):
        value = getattr(value, name, None)
    return None if value is None else _kind(value).replace("value", "attribute" if "." in path else "value")


def difference(was: str, now: str | None) -> str | None:
    """Say what a caller of the recorded kind would notice."""
    if now is None:
        return "is gone"
    if "(" not in was:
        return None if now.partition(" ")[0] == was.partition(" ")[0] else f"was {was}, is {now}"
    if now.partition("(")[0] != was.partition("(")[0]:
        return f"was {was}, is {now}"
    today = _signature(now)
    for positional, named in _calls(_signature(was)):
        try:
            bound = today.bind(*positional, **named).arguments
        except TypeError as error:
            return f"{error} (was {was}, is {now})"
        if wrong := [name for name, value in _flat(bound) if name != value]:
            return f"arguments have changed places: {wrong} (was {was}, is {now})"
    return None


def _signature(text: str) -> inspect.Signature:
    arguments = text[text.index("(") + 1 : -1]
    return inspect.signature(eval(f"lambda {arguments}: ..."))  # our own record


def _calls(signature: inspect.Signature) -> Iterator[tuple[list[str], dict[str, str]]]:
    """Make calls that were right: with what is required, with all by place, with all by name. Values are the names."""
    by_place = [each.name for each in signature.parameters.values() if each.kind <= KINDS.POSITIONAL_OR_KEYWORD]
    only = [each.name for each in signature.parameters.values() if each.kind is KINDS.POSITIONAL_ONLY]
    by_name = [each.name for each in signature.parameters.values() if each.kind is KINDS.KEYWORD_ONLY]
    required = [each.name for each in signature.parameters.values() if _needs(each) and each.kind <= KINDS.KEYWORD_ONLY]
    kinds = {each.kind for each in signature.parameters.values()}
    yield (
        [name for name in required if name in by_place],
        {name: name for name in required if name in by_name},
    )
    yield [*by_place, *(["*"] if KINDS.VAR_POSITIONAL in kinds else [])], {name: name for name in by_name}
    yield only, {name: name for name in by_place + by_name if name not in only}


def _flat(bound: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    for name, value in bound.items():
        if isinstance(value, tuple):
            yield from (("*", each) for each in value)
        elif isinstance(value, dict):
            yield from value.items()
        else:
            yield name, value
