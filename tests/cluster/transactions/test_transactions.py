"""Transactions by a client of gRPC alone: what is atomic, and each refusal."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable

import grpc
import pytest

from penstock.client.local.cluster import DevCluster
from penstock.protocol.calls import from_call
from penstock.protocol.errors import PenstockError, from_status
from penstock.protocol.reasons import Outcome, Reason
from penstock.v1 import topic_service_pb2, topic_service_pb2_grpc
from penstock.v1 import transaction_service_pb2 as pb
from tests.cluster.groups.grouping import TIMEOUT_S, Nodes, connected, persistently
from tests.cluster.transactions.transacting import (
    ABORT,
    COMMIT,
    UNCOMMITTED,
    Program,
    append,
    transactional_batch,
    values,
)
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.long
with_simulated_nodes = simulated(fixture=connected)


@pytest.fixture
async def nodes(node: DevCluster) -> AsyncIterator[Nodes]:
    async with Nodes(node) as nodes:
        yield nodes


async def failure(call: Awaitable[object]) -> PenstockError:
    """Why a call or a batch that must fail fails."""
    try:
        answer = await call
    except grpc.aio.AioRpcError as error:
        return from_call(error)
    except PenstockError as error:
        return error
    raise AssertionError(f"it was answered: {answer}")


async def test_two_partitions_and_a_group_show_a_transaction_together_or_not_at_all(nodes: Nodes) -> None:
    read, written = await nodes.topic(records=5), await nodes.topic(partitions=2)
    program = await Program(nodes, "both").init()
    for outcome, shown, offset in ((ABORT, b"a", 1), (COMMIT, b"b", 2), (COMMIT, b"c", 3)):
        before = [await values(nodes, written, partition) for partition in (0, 1)]
        for partition in (0, 1):
            await program.send(written, partition, shown, shown + b"2")
            await program.send(written, partition, shown + b"3")
        (staged,) = await program.stage("reads", {(read.topic_id, 0): offset})
        assert not staged.HasField("error"), staged
        assert [await values(nodes, written, partition) for partition in (0, 1)] == before
        assert (await program.end(outcome)).visible
        new = [shown, shown + b"2", shown + b"3"] if outcome == COMMIT else []
        assert [await values(nodes, written, partition) for partition in (0, 1)] == [[*old, *new] for old in before]
        expected = {(read.name, 0): offset} if outcome == COMMIT else {}
        assert await nodes.fetch("reads") == expected
    every = [mark + number for mark in (b"a", b"b", b"c") for number in (b"", b"2", b"3")]
    assert await values(nodes, written, 0, UNCOMMITTED) == every


@with_simulated_nodes
async def test_any_node_answers(nodes: Nodes) -> None:
    topic = await nodes.topic()
    for node_id in nodes.channels:
        program = await Program(nodes, f"by-{node_id}", node_id).init()
        await program.send(topic, 0, b"%d" % node_id)
        await program.end()
        described = await persistently(
            lambda program=program: program.stub.DescribeTransaction(
                pb.DescribeTransactionRequest(transactional_id=program.transactional_id), timeout=TIMEOUT_S
            )
        )
        assert described.transaction.producer_id == program.producer_id
        assert described.instance_id == program.instance_id
    assert await values(nodes, topic) == [b"%d" % node_id for node_id in nodes.channels]


@with_simulated_nodes
async def test_another_instance_must_name_whom_it_replaces_and_then_the_former_one_is_out(nodes: Nodes) -> None:
    topic = await nodes.topic()
    former = await Program(nodes, "taken").init()
    await former.send(topic, 0, b"lost")
    late = transactional_batch([b"late"], former.producer_id, former.producer_epoch, 1)
    successor = Program(nodes, "taken")
    error = await failure(successor.init())
    assert error.reason is Reason.TRANSACTIONAL_ID_TAKEN
    await successor.init(takeover=int(error.metadata["takeover"]))
    await successor.send(topic, 0, b"kept")
    assert (await failure(former.end())).reason is Reason.PRODUCER_FENCED
    assert (await failure(append(nodes, topic, 0, late))).reason is Reason.TRANSACTION_OVER
    await successor.end()
    assert await values(nodes, topic) == [b"kept"]
    third = Program(nodes, "taken")  # an old takeover replaces nobody
    assert (await failure(third.init(int(error.metadata["takeover"])))).reason is Reason.TRANSACTIONAL_ID_TAKEN


@with_simulated_nodes
async def test_the_first_decision_stands(nodes: Nodes) -> None:
    topic = await nodes.topic()
    program = await Program(nodes, "decided").init()
    for outcome, other, reason in (
        (COMMIT, ABORT, Reason.TRANSACTION_COMMITTED),
        (ABORT, COMMIT, Reason.TRANSACTION_ABORTED),
    ):
        former = (program.producer_id, program.producer_epoch)
        await program.send(topic, 0, b"%d" % outcome)
        await program.end(outcome)
        again = await program.ask_end(outcome, *former)
        assert (again.producer_id, again.producer_epoch) == (program.producer_id, program.producer_epoch)
        error = await failure(program.ask_end(other, *former))
        assert error.reason is reason
        following = (int(error.metadata["producer_id"]), int(error.metadata["producer_epoch"]))
        assert following == (program.producer_id, program.producer_epoch)
    assert await values(nodes, topic) == [b"%d" % COMMIT]


@with_simulated_nodes
async def test_what_comes_after_the_end_is_refused(nodes: Nodes) -> None:
    topic = await nodes.topic(records=2)
    program = await Program(nodes, "after").init()
    former = (program.producer_id, program.producer_epoch)
    await program.send(topic, 0, b"in")
    await program.stage("after", {(topic.topic_id, 0): 1})
    await program.end()
    error = await failure(append(nodes, topic, 0, transactional_batch([b"late"], *former, 1)))
    assert error.reason is Reason.TRANSACTION_OVER
    program.producer_id, program.producer_epoch = former
    error = await failure(_staged(program, "after", {(topic.topic_id, 0): 2}))
    assert error.reason is Reason.TRANSACTION_OVER
    assert await nodes.fetch("after") == {(topic.name, 0): 1}
    assert await values(nodes, topic) == [b"0", b"1", b"in"]


async def _staged(program: Program, group_id: str, offsets: dict[tuple[bytes, int], int]) -> None:
    (result,) = await program.stage(group_id, offsets)
    if result.HasField("error"):
        raise from_status(result.error)


@with_simulated_nodes
async def test_the_next_transaction_waits_for_the_end_of_the_former_one(nodes: Nodes) -> None:
    topic = await nodes.topic()
    program = await Program(nodes, "ahead").init()
    await program.send(topic, 0, b"open")
    ahead = transactional_batch([b"ahead"], program.producer_id, program.producer_epoch + 1)
    error = await failure(append(nodes, topic, 0, ahead))
    assert (error.reason, error.outcome) == (Reason.TRANSACTION_ENDING, Outcome.RETRIABLE)
    await program.end()
    await append(nodes, topic, 0, ahead)
    program._sequences[topic.topic_id, 0] = 1
    await program.end()
    assert await values(nodes, topic) == [b"open", b"ahead"]


@with_simulated_nodes
async def test_after_its_timeout_a_transaction_is_aborted_and_the_program_goes_on(nodes: Nodes) -> None:
    topic = await nodes.topic()
    program = await Program(nodes, "slow").init(timeout_ms=300)
    await program.send(topic, 0, b"slow")
    while (state := await _state(program)) != pb.TRANSACTION_STATE_EMPTY:
        assert state in {pb.TRANSACTION_STATE_OPEN, pb.TRANSACTION_STATE_ABORTING}
        await asyncio.sleep(0.02)
    error = await failure(program.end())
    assert (error.reason, "timeout" in error.metadata["cause"]) == (Reason.TRANSACTION_ABORTED, True)
    program.producer_id = int(error.metadata["producer_id"])
    program.producer_epoch = int(error.metadata["producer_epoch"])
    program._sequences.clear()
    await program.send(topic, 0, b"quick")
    await program.end()
    assert await values(nodes, topic) == [b"quick"]


async def _state(program: Program) -> int:
    request = pb.DescribeTransactionRequest(transactional_id=program.transactional_id)
    described = await persistently(lambda: program.stub.DescribeTransaction(request, timeout=TIMEOUT_S))
    return int(described.transaction.state)


@with_simulated_nodes
async def test_operators_see_transactions_and_abort_them(nodes: Nodes) -> None:
    topic = await nodes.topic(partitions=2)
    program = await Program(nodes, "stuck").init()
    await program.send(topic, 1, b"stuck")
    states = [pb.TRANSACTION_STATE_OPEN]
    for node_id in nodes.channels:
        stub = Program(nodes, "any", node_id).stub
        listed = await persistently(
            lambda stub=stub: stub.ListTransactions(pb.ListTransactionsRequest(states=states), timeout=TIMEOUT_S)
        )
        (found,) = (one for one in listed.transactions if one.transactional_id == "stuck")
        assert (found.producer_id, found.participants) == (program.producer_id, 1)
        assert found.HasField("duration")
    described = await program.stub.DescribeTransaction(
        pb.DescribeTransactionRequest(transactional_id="stuck"), timeout=TIMEOUT_S
    )
    assert [(one.topic, one.partition, one.ended) for one in described.participants] == [(topic.name, 1, False)]
    await program.stub.AbortTransaction(pb.AbortTransactionRequest(transactional_id="stuck"), timeout=TIMEOUT_S)
    error = await failure(program.end())
    assert (error.reason, "operator" in error.message) == (Reason.TRANSACTION_ABORTED, True)
    assert await values(nodes, topic, 1) == []


@with_simulated_nodes
async def test_pages_of_the_list_have_every_id_once(nodes: Nodes) -> None:
    ids = [f"page-{number:02}" for number in range(12)]
    await asyncio.gather(*(Program(nodes, transactional_id).init() for transactional_id in ids))
    stub, found, request = Program(nodes, "any").stub, list[str](), pb.ListTransactionsRequest(page_size=5)
    while True:
        listed = await persistently(lambda: stub.ListTransactions(request, timeout=TIMEOUT_S))
        assert not listed.errors
        found += [one.transactional_id for one in listed.transactions]
        request.page_token = listed.next_page_token
        if not listed.next_page_token:
            break
    assert found == sorted(set(found))
    assert [one for one in found if one.startswith("page-")] == ids


@with_simulated_nodes
async def test_a_deleted_topic_holds_up_nobody(nodes: Nodes) -> None:
    gone, kept = await nodes.topic(), await nodes.topic()
    program = await Program(nodes, "deleted").init()
    await program.send(gone, 0, b"gone")
    await program.send(kept, 0, b"kept")
    topics = topic_service_pb2_grpc.TopicServiceStub(nodes.channels[min(nodes.channels)])
    request = topic_service_pb2.DeleteTopicRequest(name=gone.name)
    await persistently(lambda: topics.DeleteTopic(request, timeout=TIMEOUT_S))
    await program.end()
    await program.send(kept, 0, b"next")
    assert (await program.end()).visible
    assert await values(nodes, kept) == [b"kept", b"next"]


Refused = Callable[[Program], Awaitable[object]]


@pytest.mark.parametrize(
    ("reason", "call"),
    [
        (Reason.INVALID_TRANSACTIONAL_ID, lambda program: Program(program.nodes, "").init()),
        (Reason.INVALID_TRANSACTIONAL_ID, lambda program: Program(program.nodes, "x" * 250).init()),
        (Reason.INVALID_ARGUMENT, lambda program: program.init(timeout_ms=900_001)),
        (Reason.INVALID_ARGUMENT, lambda program: program.init(timeout_ms=0)),
        (Reason.INVALID_ARGUMENT, lambda program: program.ask_end(0, program.producer_id, program.producer_epoch)),
        (Reason.UNKNOWN_TRANSACTIONAL_ID, lambda program: Program(program.nodes, "never").ask_end(COMMIT, 0, 0)),
        (Reason.PRODUCER_FENCED, lambda program: program.ask_end(COMMIT, program.producer_id + 16, 0)),
    ],
)
async def test_bad_calls_are_refused(nodes: Nodes, reason: Reason, call: Refused) -> None:
    program = await _shared(nodes)
    assert (await failure(call(program))).reason is reason


async def _shared(nodes: Nodes) -> Program:
    program = Program(nodes, "bad")
    program.instance_id = "the same"
    return await program.init()


async def test_bad_batches_are_refused_and_the_transaction_goes_on(nodes: Nodes) -> None:
    topic = await nodes.topic()
    program = await Program(nodes, "batches").init()
    identity = (program.producer_id, program.producer_epoch)
    batch = transactional_batch([b"first"], *identity)
    assert (await failure(append(nodes, topic, 0, batch, acks=2))).reason is Reason.INVALID_ARGUMENT
    await program.send(topic, 0, b"good")
    plain = transactional_batch([b"plain"], *identity, 1, transactional=False)
    assert (await failure(append(nodes, topic, 0, plain))).reason is Reason.INVALID_ARGUMENT
    gap = transactional_batch([b"gap"], *identity, 5)
    assert (await failure(append(nodes, topic, 0, gap))).reason is Reason.OUT_OF_ORDER_SEQUENCE
    await program.end()
    assert await values(nodes, topic) == [b"good"]


@with_simulated_nodes
async def test_an_identity_that_nobody_was_given_gets_nothing_in(nodes: Nodes) -> None:
    topic = await nodes.topic()
    await Program(nodes, "there").init()
    batch = transactional_batch([b"forged"], 1 << 40, 0)
    assert (await failure(append(nodes, topic, 0, batch))).reason is Reason.TRANSACTION_OVER
    program = await Program(nodes, "there-too").init()
    await program.send(topic, 0, b"real")
    await program.end()
    assert await values(nodes, topic) == [b"real"]
