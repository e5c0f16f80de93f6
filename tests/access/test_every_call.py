"""Every call that a node answers, from callers with and without the right: see `table`."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan, node_config
from penstock.client.local.ports import free_ports
from penstock.node.console.rules import RULES
from penstock.node.kafka.server.versions import APIS
from penstock.node.schemas.rest.routes import RegistryRouter
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import access_service_pb2 as access
from tests.access import console_requests, grpc_requests, http_requests, kafka_requests
from tests.access.callers import Caller
from tests.access.console_caller import ConsoleCaller
from tests.access.grpc_call import GrpcCall
from tests.access.http_caller import HttpCaller
from tests.access.served import served_methods
from tests.access.table import CONSOLE, GRPC, HTTP, KAFKA, Row, full_name, rows
from tests.access.world import World
from tests.kafka.access.raw_client import RawClient
from tests.kafka.access.test_every_api import codes
from tests.nodes import formatted

pytestmark = pytest.mark.long

REFUSALS = {Reason.UNAUTHENTICATED: "refused", Reason.ACCESS_DENIED: "denied"}
DENIED = {29, 30, 31, 53}
"""Error codes of Kafka for a missing right."""
STATUSES = {401: "refused", 403: "denied"}
WRONG_TOKEN, WRONG_PASSWORD = "penstock_00_x", "root:wrong"


@pytest.fixture(scope="module")
def callers(root: Caller) -> dict[str, list[Caller]]:
    """Those without the right: as in the table."""
    known = root.user("somebody")
    root.allow("User:somebody", access.OPERATION_ALL, access.RESOURCE_TYPE_GROUP, "another")
    strangers = [Caller(root.channel, WRONG_TOKEN), Caller(root.channel, basic=WRONG_PASSWORD)]
    return {"nobody": [Caller(root.channel)], "stranger": strangers, "without": [known]}


def with_rights(root: Caller, row: Row, world: World) -> list[Caller]:
    """A user with these rights, and no others."""
    name = f"friend of {row.call}"
    for need in row.needs:
        operation, _, resource = need.partition(" ")
        kind = resource.removeprefix("new ").replace(" ", "_").upper()
        root.allow(
            f"User:{name}",
            access.Operation.Value(f"OPERATION_{operation}"),
            access.ResourceType.Value(f"RESOURCE_TYPE_{kind}"),
            world.name_of(resource),
        )
    return [root.user(name)]


def answers(
    world: World,
    callers: dict[str, list[Caller]],
    ask: Callable[[Caller], str],
    state_of: Callable[[], Any] | None = None,
) -> dict[str, list[str]]:
    """Return the answer to each caller as a word of the table. `state_of`: what the call could change."""
    state_of = state_of or world.state
    found, state = dict[str, list[str]](), state_of()
    for who, asking in callers.items():
        for caller in asking:
            word = ask(caller)
            state, before = state_of(), state
            if state != before:
                word = "changes" if word in {"shows", "answers"} else f"{word}, but changes"
            found.setdefault(who, []).append(word)
    return found


def expected(row: Row, callers: dict[str, list[Caller]]) -> dict[str, list[str]]:
    """Return what `answers` must return."""
    return {who: [row.answers[who].replace("nothing", "answers")] * len(asking) for who, asking in callers.items()}


@pytest.mark.parametrize("row", rows(GRPC), ids=lambda row: row.call)
def test_each_grpc_method(row: Row, root: Caller, callers: dict[str, list[Caller]], world: World) -> None:
    callers = {**callers, "with": with_rights(root, row, world)}
    requests = grpc_requests.REQUESTS[row.call](world)

    def ask(caller: Caller) -> str:
        call = GrpcCall(root.channel, full_name(row))
        try:
            return shown(world, call.ask(requests, caller.metadata))
        except PenstockError as error:
            tells = world.mark in f"{error} {error.metadata}" and world.mark not in str(requests)
            return str(error) if tells else REFUSALS.get(error.reason, str(error))
        finally:
            call.close()

    assert answers(world, callers, ask) == expected(row, callers)


@pytest.mark.parametrize("row", rows(HTTP), ids=lambda row: row.call)
def test_each_route(row: Row, root: Caller, callers: dict[str, list[Caller]], world: World) -> None:
    callers = {**callers, "with": with_rights(root, row, world)}
    request = http_requests.REQUESTS[row.call](world)

    def ask(caller: Caller) -> str:
        answer = HttpCaller(world.http.url, *(header for _, header in caller.metadata)).call(*request)
        if answer.status == 200:
            return shown(world, answer.body.decode())
        tells = world.mark in answer.body.decode() and world.mark not in str(request)
        return str(answer.json) if tells else STATUSES.get(answer.status, str(answer.json))

    try:
        assert answers(world, callers, ask) == expected(row, callers)
    finally:
        world.http.call("DELETE", "/mode")  # without it, the next tests could register nothing


@pytest.mark.parametrize("row", rows(CONSOLE), ids=lambda row: row.call)
def test_each_call_of_the_console(
    row: Row, root: Caller, callers: dict[str, list[Caller]], world: World, secured: DevCluster
) -> None:
    callers = {**callers, "with": with_rights(root, row, world)}
    name, request = row.call.partition(" ")[0], console_requests.REQUESTS[row.call](world)

    def ask(caller: Caller) -> str:
        user = ConsoleCaller(f"http://127.0.0.1:{secured.plan.nodes[0].console_port}")
        answer = user.log_in(caller.metadata)
        if answer is None or answer.status == 200:
            answer = user.ask(name, request)
        if answer.status == 200:
            return shown(world, answer.body.decode())
        tells = world.mark in answer.body.decode() and world.mark not in str(request)
        return str(answer.json) if tells else STATUSES.get(answer.status, str(answer.json))

    state_of = world.state if "changes" in row.answers.values() else str
    assert answers(world, callers, ask, state_of) == expected(row, callers)


@pytest.mark.parametrize("row", rows(KAFKA), ids=lambda row: row.call)
def test_each_api_of_kafka(
    row: Row, root: Caller, callers: dict[str, list[Caller]], world: World, secured: DevCluster
) -> None:
    callers = {**callers, "stranger": callers["stranger"][:1], "with": with_rights(root, row, world)}
    if "Share" in row.call:
        world.has_queue()
    else:
        world.commits()
    world.has_user()
    version, fields = kafka_requests.requests(world)[row.call]

    def ask(caller: Caller) -> str:
        try:
            with RawClient(secured.plan.nodes[0].kafka_port) as client:
                for _, header in caller.metadata:
                    client.call("SaslHandshake", mechanism="OAUTHBEARER")
                    client.call("SaslAuthenticate", auth_bytes=f"n,,\1auth={header}\1\1".encode())
                answer = client.call(row.call.partition(" ")[0], version, **fields)
        except ConnectionError:
            return "refused"
        if DENIED & set(codes(answer)):
            return "denied"
        return "shows" if world.mark in str(answer) and world.mark not in str(fields) else "answers"

    assert answers(world, callers, ask) == expected(row, callers)


def shown(world: World, answer: Any) -> str:
    """Whether an answer shows anything that only administrators may see."""
    return "shows" if world.mark in str(answer) else "answers"


async def test_the_table_has_every_grpc_method(tmp_path: Path) -> None:
    cluster = formatted(tmp_path / "cluster", make_plan(free_ports(2)))
    config = tmp_path / "node.toml"
    config.write_text(node_config(cluster.plan, cluster.plan.nodes[0], cluster.data_dir(1)))
    _, for_clients = await served_methods(config)
    assert for_clients == {full_name(row) for row in rows(GRPC)}


def test_the_table_has_every_api_of_kafka() -> None:
    assert {api.name for api in APIS.values()} == {row.call.partition(" ")[0] for row in rows(KAFKA)}


def test_the_table_has_every_route() -> None:
    routes = RegistryRouter(None)._table  # type: ignore[arg-type]  # it only makes the table
    served = {f"{method} /{pattern}" for pattern, methods in routes.items() for method in methods}
    assert served == {row.call.partition(" to ")[0].partition(" of ")[0] for row in rows(HTTP)}


def test_the_table_has_every_call_of_the_console() -> None:
    assert set(RULES) == {row.call.partition(" ")[0] for row in rows(CONSOLE)}
