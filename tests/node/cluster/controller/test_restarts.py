"""Rule 83: a yes of `restart-check` is a reservation. The real state machine, with a clock that the tests set."""

import asyncio
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest

from penstock.client.local.ports import free_ports
from penstock.internal.v1 import controller_pb2
from penstock.internal.v1 import metadata_pb2 as pb
from penstock.node.cluster.controller import restarts
from penstock.node.cluster.controller.restarts import GRACE_MS, RESERVED_MS, RestartReservations
from penstock.node.cluster.downtime_checks import NO_FAULTS
from penstock.node.cluster.node_admin import reserve_downtime
from penstock.node.services.health.problems import warnings
from penstock.protocol.errors import PenstockError
from penstock.raft.metadata.command import encode
from penstock.raft.metadata.records import decode_image, encode_image
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import cluster_service_pb2 as v1
from tests.mutation import SourceMutant
from tests.node.cluster.controller.test_raft import controller_of
from tests.node.cluster.metadata_cluster import WAIT_S, MetadataCluster
from tests.raft.metadata.metadata_world import World

SESSION_MS = 6_000


class Cluster:
    """Five voters, of which any two could be spared but for the reservation."""

    def __init__(self, level=16):
        self.world = World.with_nodes(5, level=level)
        self.world.create("t", (1, 2, 3, 4, 5))
        self.view = MetadataCache(self.world.image)
        self.now_ms = 0
        self.restarts = RestartReservations(self.view, self._submit, lambda: self.now_ms, SESSION_MS)

    async def _submit(self, command, _timeout_s):
        await asyncio.sleep(0)  # others run while consensus works
        assert not self.world.apply(encode(command)).refusal
        await self.show()

    async def show(self):
        self.view.publish(self.world.image)
        await self.view.wait_for(self.world.image.version, WAIT_S)

    async def ask(self, *node_ids, **fields):
        await self.show()
        request = controller_pb2.ReserveRestartRequest(node_ids=node_ids, **fields)
        return list((await self.restarts.reserve(request, NO_FAULTS, WAIT_S)).objections)


async def test_rule_83_of_two_callers_at_once_one_is_told_to_go():
    cluster = Cluster()
    first, second = await asyncio.gather(cluster.ask(1), cluster.ask(2))
    assert first == []
    (said,) = second
    assert said.startswith("node 1 was told")
    assert "at most 317 s" in said
    assert "`penstock cluster restart-check 1 --release`" in said
    assert "--dry-run" in said
    assert "--renew" not in said
    assert await cluster.ask(2, renew=True) == [said]


async def test_rule_83_a_second_caller_for_the_same_node_waits():
    cluster = Cluster()
    assert not await cluster.ask(1)
    (said,) = await cluster.ask(1)
    assert said.startswith("node 1 is reserved already")
    assert all(option in said for option in ("--renew", "--release", "--dry-run"))
    assert await cluster.ask(1, request_id="b") == await cluster.ask(1, 2) == [said]
    assert not await cluster.ask(1, renew=True)


async def test_rule_83_a_repeated_request_gets_its_yes_again():
    cluster = Cluster()
    assert not await cluster.ask(1, request_id="a")
    assert not await cluster.ask(1, request_id="a")
    assert await cluster.ask(1, request_id="b")
    assert await cluster.ask(2, request_id="a")
    assert decode_image(encode_image(cluster.world.image)).restart.request_id == "a"


async def test_a_node_names_a_request_without_an_id_before_it_sends_it_twice():
    cluster = Cluster()

    async def twice(request, timeout_s):
        await cluster.restarts.reserve(request, NO_FAULTS, timeout_s)
        return await cluster.restarts.reserve(request, NO_FAULTS, timeout_s)

    ask = partial(reserve_downtime, SimpleNamespace(reserve_restart=twice), cluster.world.image)
    assert (await ask(v1.CheckDowntimeRequest(node_id=1), NO_FAULTS, WAIT_S)).reserved_ms == RESERVED_MS
    assert (await ask(v1.CheckDowntimeRequest(node_id=1), NO_FAULTS, WAIT_S)).objections
    with pytest.raises(PenstockError, match="request_id has 1000 characters"):
        await ask(v1.CheckDowntimeRequest(node_id=1, request_id="x" * 1000), NO_FAULTS, WAIT_S)


async def test_rule_83_the_reservation_lasts_until_another_process_is_in_sync():
    cluster = Cluster()
    assert not await cluster.ask(5)
    cluster.world.register(5)  # the same process
    assert await cluster.ask(2)
    cluster.world.fence(5)
    assert await cluster.ask(2)
    cluster.world.restart(5, "second")
    assert await cluster.ask(2)
    cluster.world.alter_isr([1, 2, 3, 4, 5])
    assert not await cluster.ask(2)


async def test_rule_83_each_yes_has_the_full_time_and_a_margin():
    cluster = Cluster()
    assert not await cluster.ask(1)
    cluster.now_ms += RESERVED_MS
    assert not await cluster.ask(1, renew=True)
    cluster.now_ms += RESERVED_MS + GRACE_MS + SESSION_MS - 1
    await cluster.restarts.remove_if_over(WAIT_S)
    assert await cluster.ask(2)
    cluster.now_ms += 1
    assert not cluster.restarts.objections([2])
    await cluster.restarts.remove_if_over(WAIT_S)
    assert cluster.world.image.restart is None


async def test_rule_83_the_controller_checks_its_own_metadata():
    cluster = Cluster()
    cluster.world.alter_isr([1, 2])  # which the node that was asked has not seen yet
    assert await cluster.ask(2) == ["partition 0 of 't' would be in sync only on [1], but needs 2 in-sync replicas"]
    assert cluster.world.image.restart is None


async def test_a_node_that_asks_does_not_end_the_reservation_of_its_machine():
    cluster = Cluster()
    assert not await cluster.ask(4)
    assert not await cluster.ask(4, 5, renew=True)
    assert await cluster.ask(4)
    assert not await cluster.ask(4, renew=True)
    cluster.world.restart(4, "second")
    assert (await cluster.ask(2))[0].startswith("node 5 was told")


async def test_only_the_holder_is_released():
    cluster = Cluster()
    assert not await cluster.ask(1)
    assert not await cluster.restarts.release([2], WAIT_S)
    assert await cluster.ask(2)
    assert await cluster.restarts.release([1], WAIT_S)
    assert not await cluster.ask(2)


async def test_nobody_waits_for_an_empty_observer_that_has_stopped():
    cluster = Cluster()
    cluster.world.observers.add(6)
    cluster.world.register(6)
    assert not await cluster.ask(6)
    assert await cluster.ask(2)
    cluster.world.fence(6)
    assert not await cluster.ask(2)


async def test_a_reservation_changes_nothing_that_an_older_version_knows():
    cluster = Cluster(level=15)
    before = cluster.world.image
    assert not await cluster.ask(1)
    assert await cluster.ask(2)
    assert replace(cluster.world.image, restart=None, version=before.version) == before
    assert pb.MetadataCommand.FromString(cluster.world.journal[-1]).feature_level == 16  # so they refuse it, and go on


async def test_rule_83_a_reservation_outlives_the_controller(tmp_path):
    async def ask(node, node_id):
        request = controller_pb2.ReserveRestartRequest(node_ids=[node_id])
        return list((await node.client.reserve_restart(request, WAIT_S)).objections)

    async with MetadataCluster(tmp_path, free_ports(3)) as cluster:
        answers = await asyncio.gather(*(ask(node, node.node_id) for node in cluster.up))
        (holder,) = (node.node_id for node, said in zip(cluster.up, answers, strict=True) if not said)
        await (await controller_of(cluster)).stop()
        assert any(text.startswith(f"node {holder} was told") for text in await ask(cluster.up[0], holder % 3 + 1))


AT_ONCE = test_rule_83_of_two_callers_at_once_one_is_told_to_go
SAME_NODE = test_rule_83_a_second_caller_for_the_same_node_waits
REPEATED = test_rule_83_a_repeated_request_gets_its_yes_again
UNTIL_IN_SYNC = test_rule_83_the_reservation_lasts_until_another_process_is_in_sync
FULL_TIME = test_rule_83_each_yes_has_the_full_time_and_a_margin
MUTANTS = {
    "decides two at once": SourceMutant(AT_ONCE, RestartReservations, "reserve", "self._turn", "asyncio.Lock()"),
    "ignores the holder": SourceMutant(AT_ONCE, RestartReservations, "reserve", ", *reserved", ""),
    "knows nodes, not callers": SourceMutant(
        SAME_NODE, RestartReservations, "objections", "(renew or is_repeated)", "True"
    ),
    "takes no id for the same id": SourceMutant(
        SAME_NODE, RestartReservations, "objections", "bool(request_id) and ", ""
    ),
    "renews for another node": SourceMutant(AT_ONCE, RestartReservations, "objections", "is_same and (", "("),
    "forgets the request": SourceMutant(REPEATED, RestartReservations, "reserve", ", request.request_id,", ', "",'),
    "ends before the restart": SourceMutant(UNTIL_IN_SYNC, restarts, "_is_done", "node.start_id != start_id and ", ""),
    "ends before the node is in sync": SourceMutant(UNTIL_IN_SYNC, restarts, "_is_done", "node_id in info.isr", "True"),
    "does not renew": SourceMutant(
        FULL_TIME, RestartReservations, "_on_image", "new.restart != old.restart", "old.restart is None"
    ),
    "trusts the node that asks": SourceMutant(
        test_rule_83_the_controller_checks_its_own_metadata,
        RestartReservations,
        "reserve",
        "*found, ",
        "",
    ),
}


@pytest.mark.parametrize("mutant", MUTANTS.values(), ids=MUTANTS)
async def test_a_broken_rule_is_noticed(mutant, monkeypatch):
    mutant.apply_with(monkeypatch)
    with pytest.raises((AssertionError, ValueError)):
        await mutant.test()


async def test_an_internal_topic_without_a_spare_replica_gets_advice_that_can_be_followed():
    cluster = Cluster()
    cluster.world.create("__offsets", (1, 2), internal=True)
    (said,) = await cluster.ask(1)
    assert "waiting does not help: give it another replica, or" in said


async def test_a_topic_that_needs_all_its_replicas_is_named_and_can_be_overruled():
    cluster = Cluster()
    cluster.world.create("shop.safe", *[(1, 2, 3)] * 7, minimum=3)
    (said,) = await cluster.ask(1)
    assert said.startswith("topic 'shop.safe' has only 3 replicas, but needs 3 in-sync replicas")
    assert "waiting does not help" in said
    assert "--allow-under-min-isr" in said
    (warning,) = (one for one in warnings(cluster.world.image) if one.reason == "NO_SPARE_REPLICA")
    assert warning.message.endswith(": shop.safe")
    assert await cluster.ask(1, allow_under_min_isr=True) == []
    (said,) = await cluster.ask(2, allow_under_min_isr=True)
    assert said.startswith("node 1 was told")


async def test_overruling_a_topic_still_waits_for_its_other_replicas():
    cluster = Cluster()
    cluster.world.create("shop.safe", (1, 2, 3), minimum=3)
    cluster.world.fence(3)
    said = ["partition 0 of 'shop.safe' would be in sync only on [2], and waits for [3]"]
    assert await cluster.ask(1, allow_under_min_isr=True) == await cluster.ask(1) == said


async def test_overruling_does_not_concern_a_topic_with_a_spare_replica():
    cluster = Cluster()
    cluster.world.create("usual", (1, 2, 3), minimum=2)
    assert "NO_SPARE_REPLICA" not in {one.reason for one in warnings(cluster.world.image)}
    cluster.world.fence(3)
    said = ["partition 0 of 'usual' would be in sync only on [2], but needs 2 in-sync replicas"]
    assert await cluster.ask(1, allow_under_min_isr=True) == said
