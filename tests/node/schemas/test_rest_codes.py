"""Which codes each route can answer: requests of all kinds meet subjects in all states.

The table in the documentation has for each route what Confluent's registry answers there, and what tools expect: change
it only if that has changed, or for what this registry alone refuses.
"""

import re
from collections.abc import Iterator
from itertools import pairwise, product
from pathlib import Path

import pytest

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.schemas.checking import SchemaCheckWorker
from penstock.node.schemas.errors import RegistryErrorKind, SchemaRegistryError
from penstock.node.schemas.registry import version_of
from penstock.node.schemas.rest.messages import RegistryRequest, RestError, RestErrorCode, path_of, rest_error
from penstock.node.schemas.rest.routes import RULES, RegistryRouter
from penstock.protocol.errors import PenstockError
from penstock.protocol.limits import MAX_SCHEMA_BYTES
from penstock.protocol.reasons import Reason
from penstock.raft.metadata import apply_schemas
from penstock.raft.metadata.image import MetadataImage
from tests.node.schemas.schema_node import INT, SchemaNode, record
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long

PAGE = (Path(__file__).parents[3] / "docs/operations/schema-registry.md").read_text()
SUBJECTS = ("used", "live", "half", "deleted", "locked", "importing", "new", "%3A.other%3Ax")
NAMES = {
    "subjects": SUBJECTS,
    "config": SUBJECTS,
    "mode": SUBJECTS,
    "versions": ("1", "latest", "99", "0"),
    "ids": ("2", "99"),
}
"""What stands for a `*`, by the part of the path before it."""
SCHEMAS: tuple[dict[str, object], ...] = (
    {"schema": record("x")},
    {"schema": record("z")},
    {"schema": '"nothing"'},
    {"schema": "x" * (MAX_SCHEMA_BYTES + 1)},
    {"schema": INT, "ruleSet": {"domainRules": [{}]}},
    {"schema": INT, "id": 1},
)
SETTINGS = ({"compatibility": "FULL"}, {"compatibility": "SOME"}, {"normalize": True}, {"mode": "IMPORT"})
BODIES = {"POST": SCHEMAS, "PUT": SETTINGS}
PARAMETERS = {
    "GET": ("", "deleted=true&format=resolved"),
    "POST": ("", "deleted=true&format=resolved"),
    "PUT": ("", "force=true"),
    "DELETE": ("", "permanent=true"),
}
ROUTES = [(method, pattern) for pattern, methods in RULES.items() for method in methods]


async def filled() -> MetadataImage:
    """A registry with subjects in all states."""
    node = SchemaNode()
    await node.register("used", record("x", name="Used"))
    users = '{"type":"record","name":"R","fields":[{"name":"x","type":"string"},{"name":"u","type":["null","Used"]}]}'
    for subject in ("live", "half", "deleted", "locked"):
        await node.register(subject, users, ("Used", "used", 1))
    await node.register("half", record("x"))
    for subject in ("half", "deleted"):
        first = version_of(node.registrar.registry, subject, 1)
        await node.registrar.delete(subject, [first], 30.0)
    await node.configure("locked", mode=metadata.SCHEMA_MODE_READ_ONLY)
    await node.configure("importing", mode=metadata.SCHEMA_MODE_IMPORT)
    return node.world.image


def requests(method: str, pattern: str) -> Iterator[RegistryRequest]:
    """Requests of all kinds for a route."""
    parts = [NAMES[before] if part == "*" else (part,) for before, part in pairwise(["", *pattern.split("/")])]
    for names, parameters, body in product(product(*parts), PARAMETERS[method], BODIES.get(method, ({},))):
        path, query = path_of("/" + "/".join(names) + "?" + parameters)
        yield RegistryRequest(method, path, query, body)


def code_of(error: PenstockError) -> RestErrorCode:
    """As a connection answers it."""
    return (error if isinstance(error, RestError) else rest_error(error)).code


async def refusals(image: MetadataImage, checker: SchemaCheckWorker, method: str, pattern: str) -> list[PenstockError]:
    """What a route refuses. Each request finds the registry as it was."""
    found = []
    for request in requests(method, pattern):
        node = SchemaNode(World(image))
        node.checker = checker
        served, handler = RegistryRouter(node.registrar).find(method, request.path)
        assert served == pattern
        try:
            await handler(request)
        except PenstockError as error:
            found.append(error)
    return found


def documented() -> dict[tuple[str, str], set[int]]:
    """The codes of each route in the documentation."""
    rows = re.findall(r"^\| `([A-Z]+) /(\S+)` \| ([\d, ]+) \|$", PAGE, re.MULTILINE)
    return {(method, re.sub(r"{\w+}", "*", path)): set(map(int, codes.split(", "))) for method, path, codes in rows}


async def test_each_route_answers_the_codes_that_are_documented(monkeypatch: pytest.MonkeyPatch) -> None:
    image, checker = await filled(), SchemaCheckWorker()
    found: dict[tuple[str, str], set[int]] = {}
    met = set()
    for is_full in (False, True):
        if is_full:
            monkeypatch.setattr(apply_schemas, "MAX_SCHEMA_SUBJECTS", 1)
        for route in ROUTES:
            for error in await refusals(image, checker, *route):
                found.setdefault(route, set()).add(code_of(error).code)
                met |= {error.refusal} if isinstance(error, SchemaRegistryError) else set()
    assert met == set(RegistryErrorKind)  # a new one needs a request that meets it
    assert found == documented()


def test_each_code_is_explained() -> None:
    rows = re.findall(r"^\| (\d{5}(?:, \d{5})*) \| ", PAGE, re.MULTILINE)
    explained = [int(code) for row in rows for code in row.split(", ")]
    of_reasons = {code_of(PenstockError(reason, "")).code for reason in Reason}
    expected = set().union(*documented().values()) | {code for code in of_reasons if code > 999}
    assert sorted(explained) == sorted(expected)
