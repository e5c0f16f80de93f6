"""What the chart's hooks decide. `make suites SUITES=chart` runs them in pods."""

import pytest

from deploy.helm.penstock.files import hooks
from deploy.helm.penstock.files.hooks import judge_stop, obstacles, parse_metrics, size_bytes
from penstock.node.cluster.node_admin import check_downtime
from tests.mutation import SourceMutant
from tests.raft.metadata.metadata_world import World

pytestmark = pytest.mark.long


def metrics(*, fenced=0, behind=0, follows=0):
    return parse_metrics(
        "# TYPE penstock_serving gauge\npenstock_serving 1\n"
        f'penstock_nodes{{state="serving"}} 3\npenstock_nodes{{state="fenced"}} {fenced}\n'
        f"penstock_partitions_under_replicated {behind}\n"
        f'penstock_replicas{{role="follower"}} {follows}\npenstock_replicas{{role="leader"}} 0\n'
    )


WHOLE = [metrics()] * 3
REFUSED = {"error": {"reason": "UNAUTHENTICATED"}}


def answer(world, controller=1):
    """Return what the nodes' own check objects to node 1, because the hook reads its words."""
    return {"objections": list(check_downtime(world.image, 1, controller).objections)}


def test_a_node_that_can_never_be_spared_waits_only_for_the_others():
    pair = World.with_nodes(3)
    pair.create("t", *[(1, 2)] * 7, minimum=2)
    for world in (World.with_nodes(1), pair):
        assert answer(world)["objections"]
        assert judge_stop(answer(world), metrics(), WHOLE) is None
        assert judge_stop(answer(world), metrics(), [metrics(behind=1)])


def test_a_node_that_refuses_the_token_is_not_taken_for_one_that_does_not_serve():
    refused = {hooks.REFUSED: 1}
    wait = judge_stop(REFUSED, refused, [refused] * 3)
    assert wait
    assert not wait.is_brief


def test_other_objections_hold_whatever_the_metrics_say():
    world = World.with_nodes(3)
    world.fence(2)
    wait = judge_stop(answer(world), metrics(), WHOLE)
    assert wait
    assert not wait.is_brief


def test_a_node_that_serves_nobody_waits_only_for_an_election():
    assert judge_stop(answer(World.with_nodes(3), None), {}, []).is_brief
    assert judge_stop(REFUSED, {}, []).is_brief


def test_a_node_that_cannot_ask_goes_by_the_metrics_of_all():
    assert judge_stop(REFUSED, metrics(), WHOLE) is None
    for nodes in ([], [*WHOLE, {}], [*WHOLE, metrics(fenced=1)], [*WHOLE, metrics(behind=1)]):
        assert judge_stop(REFUSED, metrics(), nodes)


def test_a_pod_renews_the_reservation_of_its_node(monkeypatch):
    monkeypatch.setattr(hooks, "penstock", lambda *arguments: {"objections": [" ".join(arguments)]})
    assert hooks.restart_check("2") == {"objections": ["cluster restart-check 2 --renew --allow-under-min-isr"]}


def test_votes_and_replicas_keep_a_node_and_so_does_silence():
    brokers = [{"node_id": node_id, "voter": node_id <= 4} for node_id in range(1, 8)]
    leaving = {4: metrics(follows=2), 5: metrics(), 6: {}, 7: metrics(follows=1), 8: {}}
    assert [command for _, command in obstacles(brokers, leaving)] == [
        "cluster remove-voter 4 --wait",
        "broker drain 7 --wait",
        "broker decommission 6",
        "broker drain 4 --wait",
    ]


def test_without_a_statefulset_the_claims_say_which_nodes_would_leave(monkeypatch, tmp_path):
    (tmp_path / "namespace").write_text("data")
    names = ["data-log-1", "data-log-2", "data-log-5", "data-log-2-9", "data-other-7"]
    claims = {"items": [{"metadata": {"name": name}} for name in names]}
    objects = {("GET", "/api/v1/namespaces/data/persistentvolumeclaims"): claims}
    monkeypatch.setattr(hooks, "ACCOUNT", tmp_path)
    monkeypatch.setattr(hooks, "kubernetes", lambda *call: objects.get(call))
    monkeypatch.setattr(hooks, "check_settings", lambda *_: None)
    monkeypatch.setattr(hooks, "penstock", lambda *_: {"error": {"message": "no node runs"}})
    with pytest.raises(hooks.RefusedError, match="from 5 to 3"):
        hooks.change("log", 3, "1Gi", may_go_back=False)
    hooks.change("log", 5, "1Gi", may_go_back=False)
    hooks.change("new", 3, "1Gi", may_go_back=False)


def test_sizes_are_compared_by_what_they_mean():
    assert size_bytes("1.5Ti") == size_bytes("1536Gi") > size_bytes("1600G") == size_bytes("16e11")
    assert size_bytes("1.1Gi") == size_bytes("1181116006400m")


STRANDS = test_votes_and_replicas_keep_a_node_and_so_does_silence
CANNOT_ASK = test_a_node_that_cannot_ask_goes_by_the_metrics_of_all
MUTANTS = [
    SourceMutant(STRANDS, hooks, "obstacles", 'if broker["voter"]', "if False"),
    SourceMutant(STRANDS, hooks, "obstacles", 'not metrics[node_id].get("penstock_serving")', "False"),
    SourceMutant(STRANDS, hooks, "obstacles", '"penstock_replicas"', "'penstock_replicas{role=\"leader\"}'"),
    SourceMutant(CANNOT_ASK, hooks, "judge_stop", "bool(nodes) and ", ""),
    SourceMutant(
        test_a_node_that_can_never_be_spared_waits_only_for_the_others, hooks, "judge_stop", "is_whole and ", ""
    ),
    SourceMutant(test_other_objections_hold_whatever_the_metrics_say, hooks, "judge_stop", "BY_DESIGN.search", "bool"),
]


@pytest.mark.parametrize("mutant", MUTANTS, ids=str)
def test_a_broken_rule_is_noticed(mutant):
    mutant.check()
