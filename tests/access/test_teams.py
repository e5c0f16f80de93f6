"""What a team and the operator are told by the command line about the team's topics, on three nodes with TLS."""

import json
from collections.abc import Callable, Iterator

import pytest

from penstock.client.local.cluster import DevCluster
from penstock.client.local.plan import make_plan
from penstock.client.local.ports import free_ports
from tests.commands import Result, run_command
from tests.nodes import formatted, running
from tests.waiting import wait_until

pytestmark = pytest.mark.nightly
Command = Callable[..., Result]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevCluster]:
    """Its administrator has a certificate."""
    security = {"access_control": "on", "administrators": ["admin"]}
    made = formatted(tmp_path_factory.mktemp("teams"), make_plan(free_ports(6), secure=True, security=security))
    with running(made):
        yield made


@pytest.fixture
def command(cluster: DevCluster, capsys: pytest.CaptureFixture[str]) -> Command:
    """Runs a command, as the administrator or with a token."""

    def run_line(line: str, token: str = "") -> Result:
        variables = {**cluster.client_environment, "PENSTOCK_BOOTSTRAP": cluster.bootstrap}
        variables |= {"PENSTOCK_TOKEN": token} if token else {}
        return run_command(capsys, *line.split(), code=None, variables=variables)

    return run_line


@pytest.fixture
def token(command: Command) -> str:
    """That of a team which may do everything with the topics of its prefix."""
    assert command("acl add shop --all topic:shop.*")[0] == 0
    return command("user token create shop")[1].split()[0]


def test_an_owner_sees_the_sizes_of_its_topic(command: Command, token: str) -> None:
    assert command("topic create shop.sized", token)[0] == 0
    (topic,) = json.loads(command("topic describe shop.sized --format json", token)[1])["topics"]
    assert topic["partitions"][0]["record_count"] == 0


@pytest.mark.own_cluster
def test_a_topic_that_forbids_restarts_is_named_and_overruled(
    command: Command, token: str, cluster: DevCluster
) -> None:
    code, _, warned = command("topic create shop.safe --config min_insync_replicas=3", token)
    assert (code, "needs all its 3 replicas" in warned) == (0, True)
    wait_until(lambda: (health := command("cluster health"))[0] == 0 and "shop.safe" in health[1])
    wait_until(lambda: "waiting does not help" in command("cluster restart-check 2 --dry-run")[1])
    assert command("cluster restart-check 2")[0] == 10
    for node_id in cluster.node_ids:
        allowing = f"cluster restart-check {node_id} --allow-under-min-isr --renew"
        wait_until(lambda line=allowing: "stop it within" in command(line)[1])
        assert "refusing writes meanwhile, as they need all replicas: shop.safe" in command(allowing)[1]
        assert command(f"cluster restart-check {node_id % 3 + 1} --allow-under-min-isr")[0] == 10
        cluster.stop([node_id])
        cluster.start([node_id])
    wait_until(lambda: command("cluster health")[0] == 0)
