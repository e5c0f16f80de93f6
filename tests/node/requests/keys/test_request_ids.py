"""Request ids of appends by key, on a real leader in virtual time: also those that an older version has stored."""

import asyncio
from types import SimpleNamespace

import pytest

from penstock.node.process.clock import loop_s
from penstock.node.services.records.key_repeats import RAISE_PAUSE_S
from penstock.protocol.batch import ProducerStamp, request_stamp
from penstock.protocol.key_stamp import key_stamp
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.command import KEY_REQUEST_LEVEL
from tests.cluster.keys.calling import refusal
from tests.node.requests.keys.keyed_node import waiting
from tests.node.requests.keys.test_rules import in_virtual_time, successor_of, with_old_value

pytestmark = pytest.mark.long

FORMER_LEVEL = KEY_REQUEST_LEVEL - 1


def beside_an_older_node(node):
    node.feature_level, node.nodes = FORMER_LEVEL, {2: SimpleNamespace(node_id=2, supported_level=FORMER_LEVEL)}


async def appended(node, key, expected_offset, *values, request_id="transfer"):
    """Return the offset of an append, and whether it is a duplicate."""
    call = asyncio.create_task(node.append_if(key, expected_offset, *values, request_id=request_id))
    while not call.done():
        await asyncio.sleep(0.05)  # in virtual time
        node.replica.replicate()
    return call.result().base_offset, call.result().duplicate


def last_stamp(node):
    end = node.partition.log_end_offset
    return ProducerStamp(*node.replica.log.read(end - 1, end, 1)[0].header[5:8])


async def with_a_debit(stored):
    """Return a leader that has the debit at offset 1: of this version, before an upgrade, or during one."""
    node = with_old_value()
    if stored != "now":
        beside_an_older_node(node)
    assert await appended(node, b"k", 0, b"-5") == (1, False)
    assert (last_stamp(node) == request_stamp("transfer")) == (stored != "now")
    node = successor_of(node, mark=2)
    if stored == "during":
        beside_an_older_node(node)
    return node


@pytest.mark.parametrize("stored", ["now", "before", "during"])
@in_virtual_time
async def test_rule_131_an_honest_repeat_gets_its_first_result(stored):
    node = await with_a_debit(stored)
    node.put(b"k", b"later")
    for expected_offset, value in ((2, b"-5"), (1, b"-5"), (0, b"-5"), (None, b"-5"), (0, b"-5, at another time")):
        assert await appended(node, b"k", expected_offset, value) == (1, True)
    node.trim(2)
    assert await appended(node, b"k", 2, b"-5") == await appended(node, b"k", 0, b"-5, again") == (1, True)
    assert node.partition.log_end_offset == 3


@pytest.mark.parametrize("stored", ["now", "before", "during"])
@in_virtual_time
async def test_rule_131_another_change_with_a_used_id_is_refused(stored):
    node = await with_a_debit(stored)
    for value in (b"+5", b"", None):
        error = await refusal(appended(node, b"k", 1, value))
        assert (error.reason, error.metadata["request_id"]) == (Reason.INVALID_ARGUMENT, "transfer")
        assert "offsets 1 to 1, but this call has other values, and expects a later state" in error.message
    assert "this call has 2" in (await refusal(appended(node, b"k", 0, b"-5", b"-5"))).message
    assert await node.history(b"k") == [b"old", b"-5"]


@pytest.mark.parametrize("removal", ["compaction", "trim"])
@in_virtual_time
async def test_another_change_is_refused_although_the_first_ones_records_are_gone(removal):
    node = await with_a_debit("now")
    node.put(b"k", b"later")
    node.compact() if removal == "compaction" else node.trim(2)
    assert await node.history(b"k") == [b"later"]
    assert (await refusal(appended(node, b"k", 2, b"+5"))).reason is Reason.INVALID_ARGUMENT
    assert await appended(node, b"payee", None, b"+5") == (3, False)


@in_virtual_time
async def test_a_key_is_not_created_again_with_the_id_that_has_deleted_it():
    node = with_old_value()
    assert await appended(node, b"k", 0, None) == (1, False)
    assert await appended(node, b"k", None, None) == (1, True)
    assert (await refusal(appended(node, b"k", None, b"again"))).reason is Reason.INVALID_ARGUMENT


@pytest.mark.parametrize("stored", ["now", "before"])
@in_virtual_time
async def test_rule_131_each_key_has_its_own_ids(stored):
    node = await with_a_debit(stored)
    assert (await refusal(appended(node, b"payee", 0, b"+5"))).reason is Reason.KEY_CHANGED
    assert [await appended(node, b"payee", None, b"+5") for _ in range(2)] == [(2, False), (2, True)]
    assert await appended(node, b"k", 0, b"-5") == (1, True)


@in_virtual_time
async def test_beside_an_older_node_the_id_of_another_key_is_refused():
    node = await with_a_debit("during")
    assert "the cluster is not upgraded yet" in (await refusal(appended(node, b"payee", None, b"+5"))).message
    assert not node.asked_levels


@in_virtual_time
async def test_another_change_is_not_refused_for_a_record_that_is_never_committed():
    node = with_old_value()
    debit = await waiting(node.append_if(b"k", 0, b"-5", request_id="transfer"))
    refund = await waiting(refusal(node.append_if(b"k", 1, b"+5", request_id="transfer")))
    node.replica.replicate()
    assert ((await debit).base_offset, (await refund).reason) == (1, Reason.INVALID_ARGUMENT)


@in_virtual_time
async def test_appends_raise_the_feature_level_once_and_go_on_without_a_controller():
    node = with_old_value()
    node.feature_level, node.has_controller = FORMER_LEVEL, False
    for key in (b"a", b"b"):
        began_s = loop_s()
        await appended(node, key, None, request_id=key.decode())
        assert last_stamp(node) == request_stamp(key.decode())
    assert loop_s() - began_s < 0.5
    await asyncio.sleep(RAISE_PAUSE_S)
    node.has_controller = True
    await asyncio.gather(*(appended(node, key, None) for key in (b"c", b"d", b"e")))
    await appended(node, b"f", None)
    assert node.asked_levels == [KEY_REQUEST_LEVEL] * 2


def test_the_stored_stamp_stays_as_it_is():
    assert key_stamp(b"ada", "transfer", [b"-5", None], expects_absent=True) == (
        -7270684389510607236,
        19734,
        1759084179,
    )
    assert key_stamp(b"a", "bc", [], expects_absent=False)[0] != key_stamp(b"ab", "c", [], expects_absent=False)[0]
    values = [[b"a", b"b"], [b"ab", b""], [b"ab", None]]
    assert len({key_stamp(b"ada", "transfer", one, expects_absent=False) for one in values}) == 3
