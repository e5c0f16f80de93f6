"""The rules of reads and conditional appends by key, on a real leader with its index, in virtual time."""

import asyncio
from dataclasses import replace
from functools import wraps

import pytest

from penstock.node.partitions import AppendRequest
from penstock.node.partitions.keys import led_log
from penstock.node.partitions.keys.opened_batches import OpenedBatchCache, open_batch
from penstock.node.partitions.transaction_ports import TransactionKey
from penstock.node.process.clock import loop_s
from penstock.node.requests.keys import confirmation, leader_reads
from penstock.protocol.batch import NewRecord, build, header_of, request_stamp
from penstock.protocol.reasons import Outcome, Reason
from penstock.storage import LogBatch
from penstock.v1 import common_pb2, record_pb2
from penstock.v1.key_service_pb2 import AppendToKeyResponse
from tests.cluster.keys.calling import refusal
from tests.node.partitions.keys.indexed import batch_request, simulated
from tests.node.partitions.replica import KEY, Replica
from tests.node.requests.keys.keyed_node import TRANSACTIONS, KeyedNode, following, waiting

TRANSACTION, OTHER_TRANSACTION = TransactionKey(7, 0), TransactionKey(8, 0)


def in_virtual_time(test):
    @wraps(test)
    def run(*arguments, **options):
        simulated(test(*arguments, **options))

    return run


def with_old_value():
    node = KeyedNode()
    node.put(b"k", b"old")
    return node


def successor_of(node, mark):
    """Return a new leader that has the same log, and has heard of this high watermark."""
    return KeyedNode(Replica(node.replica.disk.image, 2, mark=mark))


# ---- rule 127


@in_virtual_time
async def test_rule_127_a_new_leader_answers_only_when_it_knows_what_is_committed():
    former = with_old_value()
    former.put(b"k", b"new")
    node = successor_of(former, mark=1)
    latest, history, append = await waiting(node.get(b"k"), node.history(b"k"), refusal(node.append_if(b"k", 0)))
    node.replica.fetch()
    assert (await latest, await history, (await append).metadata["offset"]) == (b"new", [b"old", b"new"], "1")


@pytest.mark.long
@in_virtual_time
async def test_rule_127_a_read_waits_for_what_the_leader_alone_has_acknowledged_and_for_no_other_write():
    node = with_old_value()
    node.replica.send(batch_request([(b"k", b"unanswered")]))
    node.replica.flush()
    assert await node.get(b"k") == b"old"
    answers = node.replica.send(batch_request([(b"k", b"acknowledged")])._replace(acks=common_pb2.ACKS_LEADER))
    node.replica.flush()
    assert answers[0].base_offset == 2
    read = await waiting(node.get(b"k"))
    node.replica.fetch()
    assert await read == b"acknowledged"


@pytest.mark.long
@in_virtual_time
async def test_rule_127_a_caller_hears_the_cause_before_its_deadline():
    node = successor_of(with_old_value(), mark=0)
    began_s = loop_s()
    error = await refusal(node.reader.latest(node.topic, [b"k"], None, began_s + 2))
    assert (error.reason, "partition 0 of 't'" in error.message) == (Reason.KEY_NOT_READY, True)
    assert 1 < loop_s() - began_s < 2


# ---- rule 128


@pytest.mark.long
@pytest.mark.parametrize("is_silent", [False, True])
@pytest.mark.parametrize("has_controller", [False, True])
@in_virtual_time
async def test_rule_128_a_replaced_leader_tells_no_value_and_no_conflict(is_silent, has_controller):
    for call in (lambda one: one.get(b"k"), lambda one: one.history(b"k"), lambda one: one.append_if(b"k", 1)):
        node = with_old_value()
        assert await node.get(b"k") == b"old"
        node.replace_unnoticed()
        node.is_follower_silent, node.has_controller = is_silent, has_controller
        assert (await refusal(call(node))).reason in {Reason.NOT_LEADER, Reason.LEADER_NOT_AVAILABLE}


@pytest.mark.long
@in_virtual_time
async def test_rule_128_an_answer_from_before_a_call_does_not_confirm_it():
    node = with_old_value()
    await node.reach()
    first = asyncio.create_task(node.history(b"k"))
    while confirmation.METHOD not in node.calls:  # noqa: ASYNC110  each turn of the loop
        await asyncio.sleep(0)
    node.replace_unnoticed()
    second = asyncio.create_task(refusal(node.history(b"k")))
    assert (await first, (await second).reason) == ([b"old"], Reason.NOT_LEADER)


@pytest.mark.long
@in_virtual_time
async def test_rule_128_followers_confirm_without_a_controller_and_the_metadata_without_a_follower():
    node = with_old_value()
    node.has_controller = False
    assert (await node.get(b"k"), node.barriers) == (b"old", 0)
    node.has_controller = node.is_follower_silent = True
    assert (await node.get(b"k"), node.barriers) == (b"old", 1)
    began_s = loop_s()
    assert await node.get(b"k") == b"old"
    assert loop_s() - began_s < confirmation.SILENT_S


@pytest.mark.long
@in_virtual_time
async def test_rule_128_only_a_follower_of_this_very_epoch_confirms():
    node = with_old_value()
    node.has_controller = False
    for other in ({KEY: following(2)}, {KEY: Replica()}, {}):
        node.followers = other
        assert (await refusal(node.get(b"k"))).reason is Reason.LEADER_NOT_AVAILABLE


@pytest.mark.long
@pytest.mark.parametrize(
    ("elr", "is_unclean", "is_asked"), [({2}, False, True), (set(), True, True), (set(), False, False)]
)
@in_virtual_time
async def test_rule_128_all_are_asked_who_may_lead_next(elr, is_unclean, is_asked):
    node = with_old_value()
    view = node.partition.shell.core.view
    node.partition.shell.on_view(view._replace(partition_epoch=2, isr=frozenset({1}), elr=frozenset(elr)), 1)
    leader = node.partition.shell.core.leader
    assert leader.possible_successors(is_unclean=False) == {2}  # it proposes to add the follower again
    leader.on_proposal_refused(leader.pending)
    node.configure(unclean_leader_election=is_unclean)
    node.image = replace(node.image, topics={KEY.topic_id: node.topic})
    assert await node.get(b"k") == b"old"
    assert (confirmation.METHOD in node.calls) is is_asked


@pytest.mark.long
@in_virtual_time
async def test_rule_128_a_round_that_reaches_all_replicas_brings_the_confirmations():
    node = KeyedNode(partitions=2)
    node.put(b"k", b"old")
    assert (await node.get(b"k"), node.calls) == (b"old", [leader_reads.READ_METHOD] * 2)
    node.followers[KEY] = following(2)
    node.has_controller = False
    assert (await refusal(node.get(b"k"))).reason is Reason.LEADER_NOT_AVAILABLE
    node.has_controller = True
    assert await node.get(b"k") == b"old"
    node.replace_unnoticed()
    assert (await refusal(node.get(b"k"))).reason is Reason.NOT_LEADER


@pytest.mark.long
@in_virtual_time
async def test_callers_share_their_internal_calls():
    node = KeyedNode()
    keys = [b"%d" % number for number in range(200)]
    node.append([(key, key) for key in keys])
    assert await asyncio.gather(*map(node.get, keys)) == keys
    assert sorted(node.calls) == [confirmation.METHOD, leader_reads.READ_METHOD]


# ---- rule 129


@pytest.mark.long
@pytest.mark.parametrize("removal", ["compaction", "retention"])
@pytest.mark.parametrize("call", ["get", "history", "append"])
@in_virtual_time
async def test_rule_129_a_record_that_goes_during_the_lookup_is_not_taken_for_absence(removal, call):
    node = with_old_value()
    node.put(b"other", b"v")
    assert await node.get(b"absent") is None

    def replace_record():
        node.put(b"k", b"new")
        node.compact() if removal == "compaction" else node.trim(2)
        node.partition.shell.tail.drop_below(2)

    # The quick lookup would only defer the key. It is the one for a single caller that could be misled.
    node.after_next_lookup(replace_record if call == "history" else lambda: node.after_next_lookup(replace_record))
    if call != "history":
        node.put_in(TRANSACTION, (b"k", b"aborted"))
        node.end(TRANSACTION, committed=False)
    if call == "append":
        assert (await refusal(node.append_if(b"k", None))).reason is Reason.KEY_CHANGED
    else:
        assert await getattr(node, call)(b"k") in (b"new", [b"new"])


@pytest.mark.long
@in_virtual_time
async def test_a_history_from_the_end_is_empty_and_from_beyond_it_is_refused():
    node = with_old_value()
    assert await node.page(b"k", range(1, 9), 100) == ([], range(0))
    error = await refusal(node.page(b"k", range(2, 9), 100))
    assert (error.reason, error.metadata["high_watermark"]) == (Reason.OFFSET_ABOVE_END, "1")
    node.replace_unnoticed()  # its successor may have a longer log
    assert (await refusal(node.page(b"k", range(2, 9), 100))).outcome is Outcome.RETRIABLE


@pytest.mark.long
@in_virtual_time
async def test_a_history_notices_a_trim_during_its_lookup():
    node = with_old_value()
    for _ in range(9):
        node.put(b"k", b"v")

    async def offsets(*arguments, **options):
        del node.index.offsets
        node.trim(6)
        return await node.index.offsets(*arguments, **options)

    node.index.offsets = offsets
    assert (await refusal(node.page(b"k", range(3, 10), 100))).reason is Reason.OFFSET_BELOW_START
    assert len((await node.page(b"k", range(3, 10), 100, newest_first=True))[0]) == 4


@pytest.mark.long
@in_virtual_time
async def test_rule_129_an_index_that_has_dropped_the_old_entry_does_not_make_the_key_absent():
    node = with_old_value()
    await node.reach()
    reach_view = led_log.LedLog.view

    async def view(log):
        found = await reach_view(log)
        if found.end == 1:
            node.put(b"k", b"new")
            node.trim(1)
        return found

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(led_log.LedLog, "view", view)
        assert await node.get(b"k") == b"new"


@pytest.mark.long
@in_virtual_time
async def test_rule_129_no_cached_batch_brings_a_deleted_key_back():
    node = with_old_value()
    assert await node.get(b"k") == b"old"
    node.put(b"k", None)
    node.put(b"other", b"v")
    for _ in range(3):
        node.compact()
    assert b"k" not in node.offsets_in_log()
    assert (await node.get(b"k"), await node.history(b"k")) == (None, [])


@pytest.mark.long
def test_the_cache_keeps_the_batches_that_were_used_last():
    def opened(offset):
        request = batch_request([(b"k", b"v")] * 2)
        return open_batch(LogBatch(offset, offset + 1, 1, 0, request.header, request.payload, 1))

    cache = OpenedBatchCache(2 * opened(0).size)
    for offset in (0, 10, 20):
        cache.add("v", opened(offset))
        cache.find("v", 0)
    assert [offset for offset in range(30) if cache.find("v", offset)] == [0, 1, 20, 21]
    assert cache.find("other", 0) is None


# ---- rule 130


@pytest.mark.long
@in_virtual_time
async def test_rule_130_an_open_transaction_is_left_out_and_a_commit_is_seen_before_its_marker():
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"new"))
    node.put(b"behind", b"v")
    assert (await node.get(b"k"), await node.history(b"k"), await node.get(b"behind")) == (b"old", [b"old"], b"v")
    node.decide = lambda _: True
    assert (await node.get(b"k"), await node.history(b"k")) == (b"new", [b"old", b"new"])


@pytest.mark.long
@pytest.mark.parametrize("committed", [False, True])
@in_virtual_time
async def test_rule_130_a_transaction_that_has_ended_meanwhile_counts_by_its_marker(committed):
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"new"))
    node.decide = lambda _: node.end(TRANSACTION, committed=committed)
    assert await node.get(b"k") == (b"new" if committed else b"old")


@pytest.mark.long
@in_virtual_time
async def test_rule_130_a_commit_after_the_view_shows_all_records_of_the_transaction():
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"1"))
    node.decide = lambda _: node.put_in(TRANSACTION, (b"k", b"2"), sequence=1) or True
    assert await node.history(b"k") == [b"old", b"1", b"2"]


@pytest.mark.long
@pytest.mark.parametrize("replaced", [KEY, TRANSACTIONS])
@in_virtual_time
async def test_rule_130_neither_a_replaced_coordinator_nor_a_replaced_leader_leaves_a_transaction_out(replaced):
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"new"))
    node.decide = lambda _: node.replace_unnoticed(replaced) or (None if replaced is KEY else False)
    assert (await refusal(node.history(b"k"))).reason in {Reason.NOT_LEADER, Reason.KEY_NOT_READY}


@pytest.mark.long
@in_virtual_time
async def test_rule_130_an_abort_counts_only_when_its_marker_is_committed():
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"new"))
    node.replica.end(TRANSACTION, committed=False)  # as a replaced leader may be told
    node.replica.flush()
    node.partition.shell.tail.drop_below(2)
    node.decide = lambda _: True
    assert await node.get(b"k") == b"new"


@pytest.mark.long
@pytest.mark.parametrize("is_new_leader", [False, True])
@in_virtual_time
async def test_rule_130_aborted_records_stay_hidden(is_new_leader):
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"aborted"))
    node.put_in(OTHER_TRANSACTION, (b"other", b"committed"))
    assert await node.get(b"k") == b"old"
    node.end(TRANSACTION, committed=False)
    node.end(OTHER_TRANSACTION, committed=True)
    node = successor_of(node, mark=5) if is_new_leader else node
    assert (await node.get(b"k"), await node.history(b"k"), await node.get(b"other")) == (
        b"old",
        [b"old"],
        b"committed",
    )


@pytest.mark.long
@pytest.mark.parametrize("committed", [False, True])
@in_virtual_time
async def test_rule_130_a_history_does_not_pass_an_open_record(committed):
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"open"))
    node.put(b"k", b"later")
    assert await node.get(b"k") == b"later"
    assert (await node.page(b"k", range(9), 1))[1] == range(1, 3)
    assert (await refusal(node.page(b"k", range(1, 3), 1))).reason is Reason.KEY_NOT_READY
    history = await waiting(node.history(b"k"))
    node.end(TRANSACTION, committed=committed)
    assert await history == [b"old", *[b"open"] * committed, b"later"]


@pytest.mark.long
@in_virtual_time
async def test_a_history_does_not_wait_for_transactions_that_write_later():
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"first"))
    node.put(b"k", b"acknowledged")
    history = await waiting(node.history(b"k"))
    node.put_in(OTHER_TRANSACTION, (b"k", b"second"))
    node.put(b"k", b"concurrent")
    node.end(TRANSACTION, committed=True)
    assert await history == [b"old", b"first", b"acknowledged"]


@pytest.mark.long
@in_virtual_time
async def test_a_full_page_ends_before_an_open_record():
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"open"))
    records, rest = await node.page(b"k", range(9), 1)
    assert (len(records), rest) == (1, range(1, 2))
    assert await node.page(b"k", rest, 1) == ([], range(0))


@pytest.mark.long
@in_virtual_time
async def test_histories_that_wait_for_their_end_keep_no_place(monkeypatch):
    monkeypatch.setattr(leader_reads, "SINGLE_READS", 2)
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"open"))
    node.put(b"k", b"later")
    held = await waiting(node.history(b"k"), node.history(b"k"))
    async with asyncio.timeout(1):
        assert await node.history(b"other") == []
    node.end(TRANSACTION, committed=False)
    await asyncio.gather(*held)


@pytest.mark.long
@in_virtual_time
async def test_a_key_whose_coordinator_is_gone_holds_up_no_other():
    node = with_old_value()
    node.put_in(TRANSACTION, (b"slow", b"v"))
    await node.reach()
    node.replace_unnoticed(TRANSACTIONS)
    slow, began_s = asyncio.create_task(refusal(node.get(b"slow"))), loop_s()
    assert await node.get(b"k") == b"old"
    assert loop_s() - began_s < 0.2
    assert "transaction of producer 7" in (await slow).message


@pytest.mark.long
@in_virtual_time
async def test_many_aborted_records_of_a_key_are_passed_only_once():
    node = with_old_value()
    node.put_in(TRANSACTION, *[(b"k", b"")] * 5_000)
    node.end(TRANSACTION, committed=False)
    await node.reach()
    offsets, counts = node.index.offsets, []

    async def counted(*arguments, **options):
        found = await offsets(*arguments, **options)
        counts[-1] += len(found[0])
        return found

    node.index.offsets = counted
    for _ in range(2):
        counts.append(0)
        assert await node.get(b"k") == b"old"
    assert (counts[0] > 5_000, counts[1] < 1_100) == (True, True)
    node.put(b"k", b"new")
    node.put_in(OTHER_TRANSACTION, *[(b"k", b"")] * 10)
    assert await node.get(b"k") == b"new"


@pytest.mark.long
@pytest.mark.parametrize("kafka", [False, True])
@pytest.mark.parametrize("newest_first", [False, True])
@in_virtual_time
async def test_pages_have_each_record_once(kafka, newest_first):
    node = KeyedNode()
    for first in range(0, 30, 6):
        records = [(b"k" if n % 3 else None, b"%d" % n) for n in range(first, first + 6)]
        node.append(records, kafka=kafka, compression=record_pb2.COMPRESSION_LZ4)
    found, rest = [], range(4, 26)
    while rest:
        records, rest = await node.page(b"k", rest, 4, newest_first=newest_first)
        found += [(record.offset, record.value) for record in records]
    assert found == sorted(((n, b"%d" % n) for n in range(4, 26) if n % 3), reverse=newest_first)
    assert await node.get(b"") is None


# ---- rule 131


@in_virtual_time
async def test_rule_131_of_racing_appends_one_wins_and_the_others_hear_of_it_once_it_is_committed():
    node = with_old_value()
    winner, loser, other = await waiting(
        node.append_if(b"k", 0), refusal(node.append_if(b"k", 0)), node.append_if(b"x", None)
    )
    late = await waiting(refusal(node.append_if(b"k", 0)))
    node.replica.replicate()
    assert sorted([(await winner).base_offset, (await other).base_offset]) == [1, 2]
    assert (
        (await loser).metadata == (await late).metadata == {"partition": "0", "offset": str((await winner).base_offset)}
    )


@pytest.mark.long
@pytest.mark.parametrize("kafka", [False, True])
@pytest.mark.parametrize("filler", [0, 2 * led_log.IN_LOOP_BYTES])
@in_virtual_time
async def test_rule_131_an_uncommitted_record_of_any_producer_keeps_an_append_out(kafka, filler):
    node = with_old_value()
    records = [(b"other", bytes(filler)), (b"k", b"new")]
    node.replica.send(batch_request(records, kafka=kafka, compression=record_pb2.COMPRESSION_ZSTD))
    append, free = await waiting(refusal(node.append_if(b"k", 0)), node.append_if(b"free", None))
    node.replica.flush()
    await asyncio.sleep(1)
    assert node.partition.log_end_offset == 4
    node.replica.replicate()
    assert ((await append).metadata["offset"], (await free).base_offset) == ("2", 3)


@pytest.mark.long
@in_virtual_time
async def test_rule_131_a_record_that_a_failed_write_cuts_off_is_no_conflict():
    node = with_old_value()
    node.replica.send(batch_request([(b"k", b"lost")]))
    append = await waiting(node.append_if(b"k", 0, b"new"))
    node.replica.disk.full = True
    node.replica.flush()
    node.replica.disk.full = False
    await asyncio.sleep(1)
    node.replica.replicate()
    assert ((await append).base_offset, await node.history(b"k")) == (1, [b"old", b"new"])


@pytest.mark.long
@in_virtual_time
async def test_rule_131_a_retry_gets_the_first_result_whether_it_comes_with_before_or_after_the_commit():
    node = with_old_value()
    calls = await waiting(*(node.append_if(b"k", 0, request_id="a") for _ in range(2)))
    calls.append(await waiting(node.append_if(b"k", 0, request_id="a")))
    node.replica.replicate()
    results = await asyncio.gather(*calls)
    node.put(b"k", b"later")
    results.append(await successor_of(node, mark=3).append_if(b"k", 0, request_id="a"))
    assert sorted((one.base_offset, one.duplicate) for one in results) == [(1, False)] + [(1, True)] * 3


@pytest.mark.long
@in_virtual_time
async def test_rule_131_a_retry_whose_original_is_committed_during_its_lookup_is_no_conflict():
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"aborted"))
    retry = await waiting(node.append_if(b"k", 0, request_id="a"))
    node.replica.end(TRANSACTION, committed=False)
    original = build([NewRecord(b"k", b"v", 0)], stamp=request_stamp("a"))
    node.replica.send(AppendRequest(header_of(original), original.SerializeToString(), common_pb2.ACKS_ALL, 0, 1 << 60))
    node.replica.replicate()
    (result,) = await asyncio.gather(retry, return_exceptions=True)
    assert result == AppendToKeyResponse(base_offset=3, duplicate=True)


@pytest.mark.long
@pytest.mark.parametrize("committed", [False, True])
@in_virtual_time
async def test_rule_131_an_append_waits_for_the_end_of_a_transaction_with_its_key(committed):
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"new"))
    assert (await refusal(node.append_if(b"k", 0))).reason is Reason.KEY_NOT_READY
    append = await waiting(node.append_if(b"k", 1 if committed else 0))
    node.end(TRANSACTION, committed=committed)
    await asyncio.sleep(1)
    node.replica.replicate()
    assert (await append).base_offset == 3


@pytest.mark.long
@in_virtual_time
async def test_an_append_does_not_spin_while_the_index_cannot_go_on(monkeypatch):
    node, views, view = with_old_value(), [], led_log.LedLog.view

    def counted(log):
        views.append(loop_s())
        assert len(views) < 100
        return view(log)

    monkeypatch.setattr(led_log.LedLog, "view", counted)
    node.index.check_again()
    monkeypatch.setattr(type(node.index), "cause", "the store is full")
    monkeypatch.setattr(type(node.index), "end", 0)
    error = await refusal(node.append_if(b"k", 0))
    assert (error.reason, "the store is full" in error.message) == (Reason.KEY_NOT_READY, True)


@pytest.mark.long
@in_virtual_time
async def test_an_append_whose_caller_has_left_or_whose_topic_has_closed_is_not_made():
    node = with_old_value()
    node.replica.send(batch_request([(b"left", None), (b"closed", None)]))
    left, closed = await waiting(node.append_if(b"left", None), refusal(node.append_if(b"closed", None)))
    left.cancel()
    node.configure(max_batch_bytes=10)
    node.image = replace(node.image, topics={KEY.topic_id: node.topic})
    node.replica.replicate()
    assert ((await closed).reason, node.partition.log_end_offset) == (Reason.RECORD_TOO_LARGE, 3)


@pytest.mark.long
@in_virtual_time
async def test_appends_that_wait_have_a_limit():
    node = with_old_value()
    node.put_in(TRANSACTION, (b"k", b"open"))
    await waiting(*(node.append_if(b"k", 0, bytes(7 << 20)) for _ in range(2)))
    assert (await refusal(node.append_if(b"k", 0, bytes(7 << 20)))).reason is Reason.OVERLOADED


@pytest.mark.long
@in_virtual_time
async def test_a_topic_that_is_being_restored_is_not_read():
    node = with_old_value()
    node.configure(restoring="backup")
    node.image = replace(node.image, topics={KEY.topic_id: node.topic})
    assert "is being restored" in (await refusal(node.get(b"k"))).message
