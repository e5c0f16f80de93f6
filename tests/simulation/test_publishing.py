"""Worlds with callers of Publish find the deliberate bugs in it."""

import asyncio

import grpc
import pytest

from penstock.client import Admin
from penstock.client.network.failures import error_of_call
from penstock.node.services.records import publish_delivery
from penstock.protocol.reasons import Reason
from penstock.v1.producer_service_pb2 import PublishRecord, PublishRequest
from penstock.v1.producer_service_pb2_grpc import ProducerServiceStub
from tests.mutation import caught
from tests.simulation.cluster import run
from tests.simulation.cluster.publishing_mutants import MUTANTS
from tests.simulation.scripted import simulated
from tests.waiting import until


@pytest.mark.nightly
@pytest.mark.parametrize("mutant", MUTANTS, ids=lambda mutant: mutant.name)
def test_a_deliberate_bug_is_found(mutant):
    seed = caught(mutant, range(mutant.budget))
    assert seed is not None
    assert run(seed).failure is None


@pytest.mark.long
@pytest.mark.parametrize("has_bug", [False, pytest.param(True, marks=pytest.mark.deliberate_bug)])
@simulated(nodes=3)
async def test_a_forwarded_batch_whose_answer_is_lost_is_not_sent_again(cluster, monkeypatch, has_bug):
    """Few worlds lose just this answer, so a script does. With the bug, the batch counts as repeatable."""
    if has_bug:
        monkeypatch.setattr(publish_delivery, "_UNREPEATABLE", publish_delivery._IDEMPOTENT)
    request = PublishRequest(topic="t", records=[PublishRecord(value=b"x")])
    entry, leader = cluster.bootstrap.split(",")[:2]
    async with Admin(leader) as admin, grpc.aio.insecure_channel(entry) as channel:

        async def end():
            return (await admin.list_offsets("t"))[0].offset

        await admin.create_topic("t", assignments=[[2]])
        publish = ProducerServiceStub(channel).Publish
        await publish(request, timeout=10)  # the nodes are connected now
        network, way = cluster.world.network, [cluster.world.machines[node].host for node in (2, 1)]
        network.cut(*way)
        unanswered = asyncio.ensure_future(publish(request, timeout=10))
        await until(end, lambda offset: offset == 2)
        network.cut(*way, reset=True)
        network.heal_all()
        (outcome,) = await asyncio.gather(unanswered, return_exceptions=True)
        if has_bug:
            assert await end() == 3
        else:
            assert (await end(), error_of_call(outcome, write=False).reason) == (2, Reason.OUTCOME_UNKNOWN)
