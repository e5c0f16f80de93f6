"""The routes of the schema registry's HTTP API: which handler answers a request, and who may make it."""

from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any, NamedTuple

import h11

from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import (
    ALTER_CONFIGS,
    CLUSTER,
    CLUSTER_NAME,
    DELETE,
    DESCRIBE,
    READ,
    SUBJECT,
    WRITE,
)
from penstock.node.guard.access.decisions import RequiredPermission
from penstock.node.guard.access.guard import AccessGuard, CallerCredentials
from penstock.node.guard.access.identity import CallerIdentity, anonymous
from penstock.node.schemas.registrar import SchemaRegistrar
from penstock.node.schemas.rest.handlers import RegistryConfigHandlers, SubjectHandlers
from penstock.node.schemas.rest.messages import RegistryRequest, plain, referenced_subjects, subject_name
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

Handler = Callable[[RegistryRequest], Awaitable[Any]]


class RegistryRouter:
    """The routes of Confluent's registry, without contexts, data contracts and associations."""

    def __init__(self, registrar: SchemaRegistrar) -> None:
        subjects, settings = SubjectHandlers(registrar), RegistryConfigHandlers(registrar)
        setting_methods = ("GET", "PUT", "DELETE")
        self._table: dict[str, dict[str, Handler]] = {
            "": {"GET": _root, "POST": _root},
            "contexts": {"GET": _contexts},
            "subjects": {"GET": subjects.names},
            "subjects/*": {"POST": subjects.lookup, "DELETE": subjects.delete_subject},
            "subjects/*/versions": {"GET": subjects.numbers, "POST": subjects.register},
            "subjects/*/versions/*": {"GET": subjects.version, "DELETE": subjects.delete_version},
            "subjects/*/versions/*/schema": {"GET": subjects.version_text},
            "subjects/*/versions/*/referencedby": {"GET": subjects.referenced_by},
            "schemas": {"GET": subjects.schemas},
            "schemas/types": {"GET": subjects.types},
            "schemas/ids/*": {"GET": subjects.schema},
            "schemas/ids/*/schema": {"GET": subjects.schema_text},
            "schemas/ids/*/subjects": {"GET": subjects.schema_subjects},
            "schemas/ids/*/versions": {"GET": subjects.schema_versions},
            "compatibility/subjects/*/versions": {"POST": subjects.check},
            "compatibility/subjects/*/versions/*": {"POST": subjects.check},
            "config": dict.fromkeys(setting_methods, settings.config),
            "config/*": dict.fromkeys(setting_methods, settings.config),
            "mode": dict.fromkeys(setting_methods, settings.mode),
            "mode/*": dict.fromkeys(setting_methods, settings.mode),
        }

    def find(self, method: str, path: tuple[str, ...]) -> tuple[str, Handler]:
        """Return the pattern of a path, and its handler. Raises RestError with status 404 or 405."""
        for pattern, methods in self._table.items():
            parts = pattern.split("/") if pattern else []
            if len(parts) == len(path) and all(part in {"*", name} for part, name in zip(parts, path, strict=True)):
                handler = methods.get(method)
                if handler is None:
                    raise plain(405, f"{method[:100]} is not possible here")
                return pattern, handler
        raise plain(404, "there is nothing at this address")


async def _root(request: RegistryRequest) -> Any:
    """Answer clients that only want to know whether there is a registry."""
    del request
    return {}


async def _contexts(request: RegistryRequest) -> Any:
    del request
    return ["."]


# ---- authorization
#
# What each route of the HTTP API needs, as one table. A route that is not in it is refused.
#
# Where a rule has no needs, the handler leaves out of its answer what the caller may not see. Pure.

type Needs = Callable[[RegistryRequest], Iterable[RequiredPermission]]


class RouteAccessRule(NamedTuple):
    """The permissions that a route needs."""

    needs: Needs = lambda _: ()
    """Returns what the caller of a request must be allowed to do."""
    is_change: bool = False
    """Whether each call is written to the audit log."""


def _subject(operation: int) -> Needs:
    return lambda request: (RequiredPermission(operation, SUBJECT, subject_name(request.path[1])),)


def _schema(operation: int, segment: int) -> Needs:
    """Return the needs of a request with a schema, whose errors could reveal the schemas that it references."""

    def needs(request: RegistryRequest) -> Iterator[RequiredPermission]:
        yield RequiredPermission(operation, SUBJECT, subject_name(request.path[segment]))
        for subject in referenced_subjects(request.body):
            yield RequiredPermission(READ, SUBJECT, subject)

    return needs


def _rules_of(request: RegistryRequest, operation: int) -> RequiredPermission:
    """Return the permission for a subject's config or mode, or for the global ones. `:.:` means the global ones."""
    subject = subject_name(request.path[1]) if len(request.path) > 1 else ""
    return (
        RequiredPermission(operation, SUBJECT, subject)
        if subject
        else RequiredPermission(operation, CLUSTER, CLUSTER_NAME)
    )


def _mode(request: RegistryRequest) -> Iterator[RequiredPermission]:
    """Return the needs of a change of mode, which are higher for IMPORT: it chooses ids, which all subjects share."""
    yield _rules_of(request, ALTER_CONFIGS)
    if str(request.body.get("mode", "")).upper() == "IMPORT":
        yield RequiredPermission(ALTER_CONFIGS, CLUSTER, CLUSTER_NAME)


FILTERED = RouteAccessRule()
"""The handler leaves out or refuses what the caller may not see."""
_SEEING_RULES = RouteAccessRule(lambda request: (_rules_of(request, DESCRIBE),))
_CHANGING_RULES = RouteAccessRule(lambda request: (_rules_of(request, ALTER_CONFIGS),), is_change=True)
_CONFIG = {"GET": _SEEING_RULES, "PUT": _CHANGING_RULES, "DELETE": _CHANGING_RULES}
_MODE = {"GET": _SEEING_RULES, "PUT": RouteAccessRule(_mode, is_change=True), "DELETE": _CHANGING_RULES}
_CHECK = {"POST": RouteAccessRule(_schema(READ, 2))}

RULES: dict[str, dict[str, RouteAccessRule]] = {
    "": {"GET": FILTERED, "POST": FILTERED},
    "contexts": {"GET": FILTERED},
    "subjects": {"GET": FILTERED},
    "subjects/*": {
        "POST": RouteAccessRule(_schema(READ, 1)),
        "DELETE": RouteAccessRule(_subject(DELETE), is_change=True),
    },
    "subjects/*/versions": {
        "GET": RouteAccessRule(_subject(DESCRIBE)),
        "POST": RouteAccessRule(_schema(WRITE, 1), is_change=True),
    },
    "subjects/*/versions/*": {
        "GET": RouteAccessRule(_subject(READ)),
        "DELETE": RouteAccessRule(_subject(DELETE), is_change=True),
    },
    "subjects/*/versions/*/schema": {"GET": RouteAccessRule(_subject(READ))},
    "subjects/*/versions/*/referencedby": {"GET": RouteAccessRule(_subject(DESCRIBE))},
    "schemas": {"GET": FILTERED},
    "schemas/types": {"GET": FILTERED},
    "schemas/ids/*": {"GET": FILTERED},
    "schemas/ids/*/schema": {"GET": FILTERED},
    "schemas/ids/*/subjects": {"GET": FILTERED},
    "schemas/ids/*/versions": {"GET": FILTERED},
    "compatibility/subjects/*/versions": _CHECK,
    "compatibility/subjects/*/versions/*": _CHECK,
    "config": _CONFIG,
    "config/*": _CONFIG,
    "mode": _MODE,
    "mode/*": _MODE,
}
"""The rule of each route, by the pattern of its path, as in RegistryRouter, and by method."""


class RegistryAuthorizer:
    """The access check before the handlers: finds out who calls, and checks what the route needs.

    Without a guard, everybody may do everything.
    """

    def __init__(self, routes: RegistryRouter, guard: AccessGuard | None = None) -> None:
        self._routes = routes
        self._guard = guard

    async def identify(self, head: h11.Request, host: str, subject: str | None) -> CallerIdentity:
        """Return who calls, from the head of a request and the client's certificate. Raises UNAUTHENTICATED."""
        if self._guard is None:
            return anonymous(host)
        authorization = b", ".join(value for name, value in head.headers if name == b"authorization")
        return await self._guard.identify(CallerCredentials(host, authorization.decode("latin-1"), subject), "HTTP")

    async def answer(self, request: RegistryRequest, identity: CallerIdentity) -> Any:
        """Return the handler's answer. Raises ACCESS_DENIED, RestError, and the handler's errors."""
        pattern, handler = self._routes.find(request.method, request.path)
        if self._guard is None:
            return await handler(request)
        name, rule = f"{request.method} /{pattern}", RULES.get(pattern, {}).get(request.method)
        if rule is None:
            raise PenstockError(Reason.ACCESS_DENIED, f"nobody may use {name}: it has no rule")
        rights = self._guard.permissions(identity, name)
        PERMISSIONS.set(rights)
        with self._guard.checked(rights, rule.needs(request), is_change=rule.is_change):
            async with self._guard.reauthorization(rights):
                return await handler(request)
