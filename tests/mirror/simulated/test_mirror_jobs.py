"""The jobs of a mirror between two simulated clusters."""

import asyncio
import contextlib
import itertools
import random
import re
from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from penstock.cli.mirror.loss_text import loss_statement
from penstock.client import Consumer, NewRecord, PenstockError, Producer, TopicPartition
from penstock.client.errors import is_retriable
from penstock.mirror import runner as runners
from penstock.mirror.check import check_partitions, pairs_of
from penstock.mirror.copier import CopyOptions, RecordCopier
from penstock.mirror.ends import OutputBarrier
from penstock.mirror.errors import (
    MirrorError,
    MirrorReplacedError,
    OtherClusterError,
    PromotionRefusedError,
    SchemaConflictError,
)
from penstock.mirror.failover import ForcedPromotionJob
from penstock.mirror.penstock_source import PenstockSource
from penstock.mirror.preview import preview_mirror
from penstock.mirror.promotion import PromotionJob, close_topic
from penstock.mirror.runner import MirrorOptions
from penstock.mirror.target import MirrorTarget
from penstock.mirror.topics import GroupSelection, TopicSelection
from penstock.mirror.waiting import background_tasks
from penstock.v1 import mirror_service_pb2 as pb
from penstock.v1.topic_service_pb2 import TopicConfig
from tests.cluster.compacted import AT_REST, KEYS, CompactedTopic
from tests.mirror.sites import CompactedSource, simulated_sites
from tests.waiting import poll_until

pytestmark = pytest.mark.long


@simulated_sites
async def test_a_topic_moves_with_its_committed_records_settings_and_partitions(sites):
    await sites.write(10)
    await sites.admin.trim_topic(sites.name, 3)
    async with Producer(sites.there, transactional_id="moving") as producer, sites.mirror():
        for commits in (False, True):
            with contextlib.suppress(ZeroDivisionError):
                async with producer.transaction() as transaction:
                    await (await transaction.send(sites.name, b"%d" % commits))
                    assert 1 / commits
        await sites.admin.alter_topic(sites.name, {"retention_bytes": 10**9})
        await sites.admin.add_partitions(sites.name, 2)
        await sites.write(2, partition=1)
        await sites.reaches(14, 2)
        promotion = await sites.promote()
    assert (promotion.ends, promotion.late) == ({sites.name: [14, 2]}, [])
    records = await sites.records(sites.here)
    assert records == await sites.records(sites.there)
    assert [record[2] for record in records] == [*range(3, 10), 12, 0, 1]
    config = (await sites.target.describe_topic(sites.name)).config
    assert (config.retention_bytes, config.mirror) == (10**9, "")
    async with Producer(sites.here) as producer:
        assert (await producer.send_and_wait(sites.name, b"new", partition=0)).offset == 14
    assert (await sites.promote()).not_mirrored == [sites.name]


@simulated_sites
async def test_a_promotion_copies_the_rest_by_itself(sites):
    async with sites.mirror():
        await sites.reaches(0)
    await sites.write(5)
    await sites.admin.add_partitions(sites.name, 2)
    await sites.write(1, partition=1)
    await sites.admin.alter_offsets("rest", {TopicPartition(sites.name, 0): 4})
    promotion = await sites.promote()
    assert (promotion.ends, promotion.groups) == ({sites.name: [5, 1]}, ["rest"])
    assert await sites.records(sites.here) == await sites.records(sites.there)
    await sites.has_offset("rest", 4)


@simulated_sites
async def test_an_open_transaction_refuses_the_promotion(sites):
    async with Producer(sites.there, transactional_id="open") as producer, sites.mirror():
        async with producer.transaction() as transaction:
            await (await transaction.send(sites.name, b"undecided"))
            with pytest.raises(PromotionRefusedError, match="open transaction at the source, from offset 0"):
                await sites.promote()
        await sites.reaches(2)


@simulated_sites
async def test_a_refused_promotion_gives_the_topic_back_to_the_running_mirror(sites, monkeypatch):
    partition, copy_groups = TopicPartition(sites.name, 0), PromotionJob._copy_groups

    async def write_meanwhile(job, ends):
        why = await copy_groups(job, ends)
        await sites.write(1)
        return why

    monkeypatch.setattr(PromotionJob, "_copy_groups", write_meanwhile)
    await sites.write(1)
    await sites.admin.alter_offsets("followed", {partition: 1})
    async with sites.mirror():
        with pytest.raises(PromotionRefusedError, match="has gone from offset 1 to 2"):
            await sites.promote()
        await sites.write(3)
        await sites.admin.alter_offsets("followed", {partition: 5})
        await sites.reaches(5)
        await sites.has_offset("followed", 5)


@simulated_sites
async def test_an_interrupted_promotion_keeps_its_topic_until_it_is_repeated(sites):
    async with sites.mirror():
        await close_topic(sites.target, (await sites.target.topics())[sites.name])
    await sites.write(2)
    async with sites.mirror():
        assert (await sites.status()).status == pb.MIRROR_STATUS_PROMOTING
        assert "is being promoted" in sites.told[-1]
        assert (await sites.promote()).ends == {sites.name: [2]}


@simulated_sites
async def test_the_later_of_two_mirrors_goes_on(sites):
    await sites.write(3)
    async with sites.mirror() as earlier, sites.mirror():
        await sites.write(3)
        with pytest.raises(MirrorReplacedError):
            await earlier
        await sites.reaches(6)
    assert await sites.records(sites.here) == await sites.records(sites.there)


@simulated_sites
async def test_a_source_that_has_run_away_stops_its_partition_until_the_gap_is_accepted(sites):
    await sites.admin.add_partitions(sites.name, 2)
    await sites.write(2)
    async with sites.mirror():
        await sites.reaches(2, 0)
    await sites.write(5)
    await sites.write(1, partition=1)
    await sites.admin.trim_topic(sites.name, {0: 5})
    async with sites.mirror():
        assert "deleted offsets 2 to 4" in (await sites.stops()).problem
        await sites.reaches(2, 1)
        with pytest.raises(PromotionRefusedError, match="--accept-gap"):
            await sites.promote()
    assert len(await sites.records(sites.here)) == 3
    async with sites.mirror(accepts_gap=True):
        await sites.reaches(7, 1)
        assert "below offset 5" in (await sites.promote()).notes[0]
    assert await sites.records(sites.here) == await sites.records(sites.there)


@simulated_sites
async def test_a_topic_that_was_made_again_is_not_continued_and_can_be_forced(sites):
    await sites.write(2)
    async with sites.mirror():
        await sites.reaches(2)
        before = await sites.records(sites.there)
        await sites.admin.delete_topic(sites.name)
        await sites.admin.create_topic(sites.name, 1)
        async with Producer(sites.there) as producer:
            await producer.append(sites.name, 0, [NewRecord(b"other")] * 5)
        await sites.admin.alter_offsets("remade", {TopicPartition(sites.name, 0): 1})

        async def is_told():
            return "created again" in (await sites.status()).problem

        await poll_until(is_told)
        forced = await ForcedPromotionJob(sites.target, 30_000, sites.told.append).run([sites.name])
    assert [(one.end, "created again" in one.problem) for one in forced.partitions] == [(2, True)]
    assert await sites.records(sites.here) == before
    assert "remade" not in [one.group_id for one in await sites.target.list_groups()]


@pytest.mark.parametrize("is_moved", [False, True])
@simulated_sites
async def test_a_forced_promotion_raises_offsets_that_the_start_has_passed(sites, is_moved):
    group = sites.name
    await sites.write(9)
    await sites.admin.alter_offsets(group, {TopicPartition(sites.name, 0): 2})
    await sites.admin.trim_topic(sites.name, 6)
    async with sites.mirror():
        await sites.has_offset(group, 2)
        await sites.reaches(9)
        if is_moved:
            await sites.move(group)
    await ForcedPromotionJob(sites.target, 30_000, sites.told.append).run([sites.name])
    await sites.has_offset(group, 6)


@simulated_sites
async def test_a_group_moves_when_it_has_stopped_and_the_copy_has_reached_it(sites):
    partition = TopicPartition(sites.name, 0)
    async with sites.mirror():
        await sites.reaches(0)
    await sites.write(5)
    await sites.admin.alter_offsets("moving", {partition: 4})
    with pytest.raises(MirrorError, match="has not reached offset 4"):
        await sites.move("moving", 0)
    with pytest.raises(MirrorError, match="no consumer group 'nobody'"):
        await sites.move("nobody")
    async with sites.mirror():
        async with Consumer(sites.there, group="moving", topics=[sites.name]) as consumer:
            await consumer.poll(1, timeout=30)
            with pytest.raises(MirrorError, match="1 member at the source"):
                await sites.move("moving", 0)
        await sites.admin.alter_offsets("moving", {partition: 3})
        assert [(one.offset, one.is_kept) for one in (await sites.move("moving")).offsets] == [(3, False)]
        await sites.target.alter_offsets("moving", {partition: 5})
        assert [one.is_kept for one in (await sites.move("moving")).offsets] == [True]
        await sites.promote()
    await sites.has_offset("moving", 5)


@pytest.mark.parametrize("is_deleted", [False, True])
@simulated_sites
async def test_a_copy_that_was_overdue_is_promoted_only_if_it_has_missed_no_tombstone(sites, is_deleted):
    config = {"cleanup_policy": "compact", "delete_retention_ms": 0, "min_compaction_lag_ms": 10**9}
    await sites.admin.alter_topic(sites.name, config)
    await sites.producer.send_and_wait(sites.name, b"old", key=b"a")
    async with sites.mirror():
        await sites.reaches(1)
    for key, value in ((b"a", None if is_deleted else b"new"), (b"b", b"1"), (b"b", b"2")):
        await sites.producer.send_and_wait(sites.name, value, key=key)
    sites.compacted = {0, 1, 2} if is_deleted else {0, 2}
    if is_deleted:
        with pytest.raises(PromotionRefusedError, match="has missed tombstones"):
            await sites.promote()
        assert (await sites.status()).partitions[0].may_lack_tombstones
    else:
        assert (await sites.promote()).ends == {sites.name: [4]}
        assert any("comparing the keys" in told for told in sites.told)


@pytest.mark.parametrize("is_mirrored", [True, False])
@simulated_sites
async def test_rule_59_a_transaction_that_was_refused_takes_no_offset(sites, is_mirrored):
    if is_mirrored:
        async with sites.mirror():
            await sites.reaches(0)
    else:
        await sites.target.create_topic(sites.name, 1, config={"restoring": "nightly"})
    early = Producer(sites.here, transactional_id=sites.name, delivery_timeout_ms=1000, request_timeout_ms=500)

    async def has_its_id():
        """The short timeout holds for this too, and the first producer waits for a new internal topic."""
        try:
            await early.open()
        except PenstockError as error:
            if not is_retriable(error):
                raise
            return False
        return True

    await poll_until(has_its_id)
    async with early:
        with pytest.raises(PenstockError):
            async with early.transaction() as transaction:
                await (await transaction.send(sites.name, b"early"))

    async def has_ended():
        return all(one.state == "empty" for one in (await sites.target.list_transactions()).transactions)

    await poll_until(has_ended)
    assert await sites.target.log_ends([(await sites.target.topics())[sites.name]]) == {(sites.name, 0): 0}


@simulated_sites
async def test_a_group_that_reads_another_topic_here_gets_its_offsets(sites):
    await sites.target.create_topic("other", 1)
    await sites.write(3)
    await sites.admin.alter_offsets("both", {TopicPartition(sites.name, 0): 1})
    async with Consumer(sites.here, group="both", topics=["other"]) as consumer:
        while not consumer.assignment():
            await consumer.poll(1, timeout=0.1)
        async with sites.mirror():
            await sites.reaches(3)
            assert (await sites.promote()).groups == ["both"]
        assert (await sites.target.group_offsets("both"))[TopicPartition(sites.name, 0)].offset == 1


@simulated_sites
async def test_a_group_that_was_moved_and_goes_on_at_the_source_keeps_its_offsets_and_is_named(sites):
    partition = TopicPartition(sites.name, 0)
    await sites.write(9)
    await sites.admin.alter_offsets("back", {partition: 1})
    async with sites.mirror():
        await sites.move("back")
        await sites.admin.alter_offsets("back", {partition: 5})
        await sites.admin.alter_offsets("sentinel", {partition: 5})
        await sites.has_offset("sentinel", 5)
        (note,) = (await sites.promote()).notes
    assert note.endswith("it keeps its offsets here, and will get 4 offsets again")
    await sites.has_offset("back", 1)


@simulated_sites
async def test_a_promotion_raises_the_offset_of_a_move_that_the_start_has_passed(sites, monkeypatch):
    """Below the start, it would send the group to the end. The leader misses a question, and a group vanishes."""
    partition = TopicPartition(sites.name, 0)
    await sites.write(9)
    async with sites.mirror():
        for group in ("passed", "forgotten"):
            await sites.admin.alter_offsets(group, {partition: 1})
            await sites.move(group)
        await sites.admin.alter_offsets("passed", {partition: 7})
        await sites.admin.delete_group("forgotten")
        await sites.trim(5)
        log_starts, list_groups, missed = sites.target.log_starts, sites.target.list_groups, [{}]

        async def starts(topics):
            return missed.pop() if missed else await log_starts(topics)

        async def groups():
            found = await list_groups()
            return [replace(found[0], group_id="just deleted"), *found]

        with monkeypatch.context() as patch:
            patch.setattr(sites.target, "log_starts", starts)
            patch.setattr(sites.target, "list_groups", groups)
            (note,) = (await sites.promote()).notes
    assert note.endswith("will get 2 offsets again")
    for group in ("passed", "forgotten"):
        await sites.has_offset(group, 5)


@pytest.mark.parametrize("with_groups", [True, False])
@simulated_sites
async def test_a_promotion_raises_offsets_to_a_start_that_only_the_copy_has(sites, with_groups):
    await sites.write(9)
    await sites.admin.alter_offsets(sites.name, {TopicPartition(sites.name, 0): 1})
    async with sites.mirror():
        await sites.has_offset(sites.name, 1)
    await sites.target.trim_topic(sites.name, 5)
    await sites.promote(with_groups=with_groups)
    assert [one.offset for one in (await sites.target.group_offsets(sites.name)).values()] == [5]


@simulated_sites
async def test_a_group_whose_offset_a_failed_promotion_has_raised_is_still_followed(sites, monkeypatch):
    async def fail(*_):
        raise MirrorError("interrupted")

    partition = TopicPartition(sites.name, 0)
    await sites.write(9)
    await sites.admin.alter_offsets("raised", {partition: 1})
    async with sites.mirror():
        await sites.trim(5)
        monkeypatch.setattr(PromotionJob, "_open", fail)
        with pytest.raises(MirrorError, match="interrupted"):
            await sites.promote()
        await sites.admin.alter_offsets("raised", {partition: 8})
        await sites.has_offset("raised", 8)


@simulated_sites
async def test_a_group_that_is_set_back_at_the_source_after_its_move_must_move_again(sites):
    partition = TopicPartition(sites.name, 0)
    await sites.write(9)
    await sites.admin.alter_offsets("replay", {partition: 8})
    await sites.admin.alter_offsets("arrived", {partition: 2})
    async with sites.mirror():
        await sites.move("replay")
        await sites.move("arrived")
        await sites.target.alter_offsets("arrived", {partition: 6})
        await sites.admin.alter_offsets("replay", {partition: 3})

        async def is_named():
            return any("'replay' are not copied" in one for one in sites.told)

        await poll_until(is_named)
        for validate_only in (True, False):
            with pytest.raises(PromotionRefusedError, match=r"'replay' .* would skip 5 offsets") as refused:
                await sites.promote(validate_only=validate_only)
            assert "arrived" not in str(refused.value)
        await sites.leaves_out("'replay' was set back")
        assert "would skip 5 offsets" in (await sites.force()).partitions[0].left_out
        await sites.move("replay")
        await sites.promote()
    await sites.has_offset("replay", 3)


@simulated_sites
async def test_a_promotion_names_a_retention_that_is_shorter_than_the_sources(sites):
    await sites.admin.alter_topic(sites.name, {"retention_bytes": 10**6})
    async with sites.mirror():
        await sites.reaches(0)
    await sites.admin.alter_topic(sites.name, {"retention_bytes": 10**9})
    (note,) = (await sites.promote()).notes
    assert note.endswith("retention_bytes is 1000000 here, and 1000000000 there")
    assert note in sites.told


@simulated_sites
async def test_a_promotion_names_a_compaction_that_the_source_has_ended(sites):
    await sites.admin.alter_topic(sites.name, {"cleanup_policy": "compact"})
    async with sites.mirror():
        await sites.reaches(0)
    await sites.admin.alter_topic(sites.name, {"cleanup_policy": "delete"})
    (note,) = (await sites.promote()).notes
    assert note.endswith("cleanup_policy is compact here, and delete there")


@simulated_sites
async def test_a_topic_whose_settings_cannot_be_read_waits_or_keeps_them(sites, monkeypatch):
    describe, denied, new = PenstockSource.describe, set(), f"{sites.name}-new"

    async def without_settings(self, is_wanted):
        cluster = await describe(self, is_wanted)
        for name in denied & cluster.topics.keys():
            cluster.topics[name] = replace(cluster.topics[name], config=TopicConfig(), problem="no permission")
        return cluster

    monkeypatch.setattr(PenstockSource, "describe", without_settings)
    await sites.admin.alter_topic(sites.name, {"retention_bytes": 10**9})
    async with sites.mirror(), sites.source() as source:
        denied |= {sites.name, new}
        await sites.admin.create_topic(new, 1)
        await sites.has_problem("no permission")
        preview = await preview_mirror(source, sites.target, MirrorOptions(TopicSelection([sites.name, new])))
        assert [one.name for one in preview.topics] == [sites.name]
        assert preview.obstacles == [f"topic {new} is not copied yet: no permission"]
        assert f"topic {sites.name} keeps the settings that it has here: no permission" in preview.notes
    sites.told.clear()
    async with sites.mirror(renames={new: new}):
        await sites.admin.add_partitions(sites.name, 2)
        await sites.write(3)
        await sites.reaches(3, 0)
        assert (await sites.target.describe_topic(sites.name)).config.retention_bytes == 10**9
        assert (len(sites.told), new in await sites.target.topics()) == (2, False), sites.told
        denied.remove(new)

        async def is_created():
            return new in await sites.target.topics()

        await poll_until(is_created)
        notes = (await sites.promote()).notes
    assert notes == [f"the retention of topic {sites.name} cannot be compared with the source's: no permission"]


class Refusing:
    """A copier of no schemas, or a source's `describe`, that fails on request."""

    error = None

    async def copy(self):
        if self.error is not None:
            raise self.error


@pytest.mark.parametrize(("who", "ending"), [("source", OtherClusterError), ("registry", SchemaConflictError)])
@simulated_sites
async def test_a_refusal_does_not_end_a_mirror_that_has_started(sites, monkeypatch, who, ending):
    describe, refusing = PenstockSource.describe, {"source": Refusing(), "registry": Refusing()}

    async def guarded(self, is_wanted):
        await refusing["source"].copy()
        return await describe(self, is_wanted)

    async def was_told():
        return any("status 401" in one for one in sites.told)

    async def outlast():
        async with sites.mirror(schemas=refusing["registry"]) as task:
            refusing[who].error = MirrorError("status 401")
            await sites.write(2)
            await sites.has_problem("status 401")
            await poll_until(was_told)
            refusing[who].error = None
            await sites.reaches(2)
            await sites.has_problem("")
            refusing[who].error = ending("for good")
            await asyncio.wait([task], timeout=30)

    monkeypatch.setattr(PenstockSource, "describe", guarded)
    with pytest.raises(MirrorError, match="for good"):
        await outlast()


@simulated_sites
async def test_rule_68_holds_for_a_topic_whose_settings_cannot_be_read(sites):
    name = f"{sites.name}-compacted"
    await sites.admin.create_topic(name, 1, config={"cleanup_policy": "compact", "delete_retention_ms": 123_000})
    async with sites.mirror(renames={name: name}):
        present = (await sites.target.topics())[name]
    async with sites.source() as source, background_tasks() as tasks:
        topic = (await source.describe({name}.__contains__)).topics[name]
        copier = RecordCopier(source, sites.target, None, CopyOptions(), tasks)
        copier.hold(present, replace(topic, config=TopicConfig(), problem="no permission"))
        assert [one.core.tombstone_retention_ms for one in copier.partitions()] == [123_000]


# ---- What a lost site would cost


@simulated_sites
async def test_rule_79_what_waits_behind_an_open_transaction_counts_as_missing(sites):
    async with Producer(sites.there, transactional_id=sites.name) as producer, sites.mirror():
        await sites.reaches(0)
        async with producer.transaction() as transaction:
            await (await transaction.send(sites.name, b"undecided"))
            await sites.write(9)
            await sites.has_problem("a transaction is open at the source from offset 0 on, and holds up 10 offsets")
            status, (forced,) = await sites.status(), (await sites.force()).partitions
            assert (status.behind_records, forced.missing_records) == (10, 10)
            async with sites.source() as source:
                copy, pairs = PenstockSource(sites.target), await pairs_of(source, sites.target, [sites.name])
                (checked,) = await check_partitions(source, copy, pairs, memory_bytes=2**20)
                await copy.close()
            assert (checked.verdict.value, checked.behind_offsets) == ("behind", 10)
            preview = await sites.preview()
            assert (preview.topics[0].records, "a transaction is open" in preview.notes[0]) == (10, True)
        await sites.reaches(11)
        await sites.has_problem("")


@simulated_sites
async def test_rule_79_a_new_partition_is_found_with_the_next_sample(sites, monkeypatch):
    monkeypatch.setattr(runners, "TOPICS_MS", 3_600_000)
    async with sites.mirror():
        await sites.reaches(0)
        await sites.admin.add_partitions(sites.name, 2)
        await sites.write(2, partition=1)
        await sites.reaches(0, 2)


@simulated_sites
async def test_rule_78_an_offset_waits_for_the_outputs_of_its_program(sites):
    group, partition, output = sites.name, TopicPartition(sites.name, 0), f"{sites.name}-out"
    await sites.admin.create_topic(output, 1)
    await sites.write(9)
    await sites.admin.alter_offsets(group, {partition: 3})
    async with Producer(sites.there, transactional_id=group) as other, sites.mirror(renames={output: output}):
        await sites.has_offset(group, 3)
        async with other.transaction() as transaction:
            await (await transaction.send(output, b"of another instance"))
            await sites.producer.send_and_wait(output, b"result")
            await sites.admin.alter_offsets(group, {partition: 9})
            await sites.admin.alter_offsets(f"{group}-new", {partition: 9})
            await sites.has_offset(f"{group}-new", 0)  # without an offset it might begin at the end
            await sites.has_problem(f"wait for their programs' outputs: in partition 0 of {output}, a transaction")
            with pytest.raises(MirrorError, match="its outputs may not be here"):
                await sites.move(group, 0)
            with pytest.raises(PromotionRefusedError, match="outputs of groups"):
                await sites.promote(validate_only=True, patience_ms=0)
            assert (await sites.target.group_offsets(group))[partition].offset == 3
            await sites.admin.alter_offsets(group, {partition: 2})
            await sites.has_offset(group, 2)
            await sites.admin.alter_offsets(group, {partition: 8})
            assert [one.offset for one in (await sites.move(group, has_outputs=False)).offsets] == [8]
        await sites.has_offset(f"{group}-new", 9)


@pytest.mark.parametrize("step", ["follow", "move", "promote"])
@simulated_sites
async def test_rule_78_an_offset_that_the_source_has_deleted_goes(sites, step):
    group, first, second = sites.name, TopicPartition(sites.name, 0), TopicPartition(sites.name, 1)
    await sites.admin.add_partitions(sites.name, 2)
    for index in (0, 1):
        await sites.write(5, partition=index)
    await sites.admin.alter_offsets(group, {first: 5, second: 5})
    await sites.admin.alter_offsets(f"{group}-gone", {first: 5})
    async with sites.mirror():
        await sites.has_offset(f"{group}-gone", 5)
        await sites.target.alter_offsets(f"{group}-own", {first: 4})
        if step == "move":
            await sites.move(group)
    for name in (group, f"{group}-gone"):
        await sites.admin.delete_group(name)
    await sites.admin.alter_offsets(group, {first: 1})
    async with sites.mirror() if step == "follow" else contextlib.nullcontext():
        if step != "follow":
            await (sites.move(group) if step == "move" else sites.promote())
        await sites.has_offset(group, 1)
        await sites.has_offset(f"{group}-gone", *([5] if step == "move" else []))
    await sites.has_offset(f"{group}-own", 4)


@simulated_sites
async def test_a_group_that_is_deleted_here_is_copied_again(sites):
    await sites.write(2)
    await sites.admin.alter_offsets(sites.name, {TopicPartition(sites.name, 0): 1})
    async with sites.mirror():
        await sites.has_offset(sites.name, 1)
        await sites.target.delete_group(sites.name)
        await sites.has_offset(sites.name, 1)


@pytest.mark.parametrize("answers", [0, 1])
@simulated_sites
async def test_a_dry_run_does_not_pass_a_copy_that_it_could_not_compare(sites, monkeypatch, answers):
    """It compares twice: for the records, and for the groups."""
    await sites.write(3)
    async with sites.mirror():
        await sites.reaches(3)
    await sites.admin.add_partitions(sites.name, 2)
    await sites.promote(validate_only=True)  # a promotion would add the new partition
    log_ends, asked = sites.target.log_ends, itertools.count()

    async def without_a_leader(topics):
        return await log_ends(topics) if next(asked) < answers else {}

    monkeypatch.setattr(sites.target, "log_ends", without_a_leader)
    with pytest.raises(PromotionRefusedError, match=f"partition 0 of {sites.name} has no leader here"):
        await sites.promote(validate_only=True, patience_ms=0)


@simulated_sites
async def test_the_dry_run_of_a_mirror_names_a_copy_that_it_could_not_compare(sites, monkeypatch):
    await sites.write(5)
    async with sites.mirror():
        await sites.reaches(5)
    await sites.admin.trim_topic(sites.name, 3)
    await sites.admin.add_partitions(sites.name, 2)
    assert (await sites.preview()).obstacles == []
    monkeypatch.setattr(sites.target, "log_ends", AsyncMock(return_value={}))
    assert (await sites.preview()).obstacles == [
        f"topic {sites.name}, partition 0: it cannot be compared with the source, because it has no leader here"
    ]


@simulated_sites
async def test_a_dry_run_says_that_a_promotion_has_overtaken_it(sites, monkeypatch):
    async with sites.mirror():
        await sites.reaches(0)
    log_ends = sites.target.log_ends

    async def overtaken(topics):
        await sites.force(validate_only=False)
        return await log_ends(topics)

    monkeypatch.setattr(sites.target, "log_ends", overtaken)
    with pytest.raises(PromotionRefusedError, match=f"topic {sites.name} has been promoted meanwhile"):
        await sites.promote(validate_only=True)


@simulated_sites
async def test_a_forced_promotion_without_an_end_says_that_programs_will_repeat_records(sites):
    await sites.write(3)
    async with sites.mirror():
        await sites.reaches(3)
    result = await ForcedPromotionJob(sites.target, 0, sites.told.append).run([sites.name])
    assert [one.end for one in result.partitions] == [None]
    assert "will repeat the partitions whose end is not known" in result.notes[0]
    (ancestor,) = (await sites.target.topics())[sites.name].lineage.ancestors
    assert ancestor.shared(0, 3) == 0


@simulated_sites
async def test_dry_runs_say_what_a_promotion_does_with_too_few_replicas_in_sync(sites):
    second = sites.clusters[0].another(3, offsets_topic_partitions=1)
    async with MirrorTarget(second.bootstrap) as target:
        sites = replace(sites, here=second.bootstrap, target=target)
        await sites.write(3)
        async with sites.mirror(replication_factor=3):
            await sites.reaches(3)
        await target.alter_topic(sites.name, {"min_insync_replicas": 3})
        second.stop([(await target.describe_topic(sites.name)).partitions[0].replicas[-1]])

        async def has_shrunk():
            return len((await target.describe_topic(sites.name)).partitions[0].isr) == 2

        await poll_until(has_shrunk)
        with pytest.raises(PromotionRefusedError, match=f"partition 0 of {sites.name} has too few replicas in sync"):
            await sites.promote(validate_only=True, patience_ms=0)
        seen = await sites.force()
        done = await ForcedPromotionJob(target, 1, sites.told.append).run([sites.name])
    for result in (seen, done):
        assert [one.end for one in result.partitions] == [None]
        assert "will repeat the partitions whose end is not known" in result.notes[0]


@simulated_sites
async def test_a_taken_name_is_in_the_way_and_a_promoted_topic_is_not(sites):
    taken = f"{sites.name}-taken"
    for admin in (sites.admin, sites.target):
        await admin.create_topic(taken, 1)
    await sites.admin.alter_offsets(sites.name, {TopicPartition(name, 0): 0 for name in (sites.name, taken)})
    (obstacle,) = (await sites.preview(renames={taken: taken})).obstacles
    assert obstacle.startswith(f"topic {taken} is left out: another topic has its name here")
    async with sites.mirror(renames={taken: taken}):
        await sites.leaves_out(obstacle)
        assert (await sites.force()).partitions[0].left_out == obstacle
        assert (await sites.move(sites.name)).uncopied_topics == [taken]
        await sites.target.delete_topic(taken)
        await sites.leaves_out("")
        await sites.promote(taken)
    assert not (await sites.preview(renames={taken: taken})).obstacles
    assert (await sites.move(sites.name)).uncopied_topics == []
    await sites.admin.delete_topic(sites.name)
    await sites.admin.create_topic(sites.name, 1)
    with pytest.raises(MirrorError, match="another topic has its name here"):
        async with sites.mirror():
            pass


@pytest.mark.parametrize("obstacle", ["taken", "new"])
@simulated_sites
async def test_rule_78_a_move_and_a_promotion_wait_for_a_topic_that_the_mirror_wants(sites, obstacle):
    group, output, unwanted = sites.name, f"{sites.name}-out", f"{sites.name}-other"
    await sites.write(3)
    for admin in (sites.admin, sites.target) if obstacle == "taken" else ():
        await admin.create_topic(output, 1)
    await sites.admin.alter_offsets(group, {TopicPartition(sites.name, 0): 1})
    async with sites.mirror(patterns=[f"{sites.name}-ou?"]):
        await sites.reaches(3)
        await sites.has_offset(group, 1)  # an empty topic has no outputs
    for name in (unwanted, *([output] if obstacle == "new" else [])):
        await sites.admin.create_topic(name, 1)
    await sites.producer.send_and_wait(unwanted, b"of no interest")
    await sites.move(group, 0)
    await sites.producer.send_and_wait(output, b"result")
    await sites.admin.alter_offsets(f"{group}-later", {TopicPartition(sites.name, 0): 3})
    with pytest.raises(MirrorError, match=f"topic {output} is not copied"):
        await sites.move(f"{group}-later", 0)
    with pytest.raises(PromotionRefusedError, match=f"topic {output} is not copied"):
        await sites.promote(patience_ms=0, validate_only=True)


@pytest.mark.parametrize("how", ["moved", "committed"])
@simulated_sites
async def test_rule_79_a_group_that_is_no_longer_followed_is_named(sites, how):
    group, partition, offsets = sites.name, TopicPartition(sites.name, 0), itertools.cycle(range(2, 8))
    await sites.write(9)
    await sites.admin.alter_offsets(group, {partition: 1})
    async with sites.mirror():
        await sites.has_offset(group, 1)
        await (sites.move(group) if how == "moved" else sites.target.alter_offsets(group, {partition: 9}))

        async def goes_on_and_is_named():
            await sites.admin.alter_offsets(group, {partition: next(offsets)})
            return f"group '{group}' are not copied" in (await sites.status()).partitions[0].progress.left_out

        await poll_until(goes_on_and_is_named)
        assert f"keep those offsets: '{group}'" in "".join((await sites.force()).notes)
        if how == "committed":
            assert f"keep those offsets: '{group}'" in "".join((await sites.promote(validate_only=True)).notes)
        await sites.target.delete_group(group)
        await sites.leaves_out("")


@simulated_sites
async def test_rule_79_a_promoted_topic_that_grows_at_the_source_is_named(sites):
    drilled = f"{sites.name}-drilled"
    await sites.admin.create_topic(drilled, 1)
    async with sites.mirror(renames={drilled: drilled}):
        await ForcedPromotionJob(sites.target, 30_000, sites.told.append).run([drilled])
    await sites.producer.send_and_wait(drilled, b"while no mirror runs")
    async with sites.mirror(renames={drilled: drilled}):
        await sites.leaves_out("is promoted, but the source has further records")
        await sites.target.delete_topic(drilled)
        await sites.leaves_out("")


@simulated_sites
async def test_groups_that_do_not_fit_are_in_the_way_and_patterns_choose(sites, monkeypatch):
    names = [f"{sites.name}-{suffix}" for suffix in ("left-1", "left-2", "real")]
    for name in names:
        await sites.admin.alter_offsets(name, {TopicPartition(sites.name, 0): 0})
    for module in ("groups", "preview"):
        monkeypatch.setattr(f"penstock.mirror.{module}.COPIED_GROUPS", len(await sites.target.list_groups()) + 1)
    assert (await sites.preview()).obstacles[0].startswith("2 groups do not fit here")
    chosen = await sites.preview("*-real")
    assert (chosen.groups, chosen.obstacles) == (names[2:], [])
    async with sites.mirror(groups=["*-real"]):
        await sites.has_offset(names[2], 0)
    async with sites.mirror():
        await sites.leaves_out("2 groups do not fit here")
        with pytest.raises(PromotionRefusedError, match="2 groups do not fit here"):
            await sites.promote()
        assert [one.offset for one in (await sites.move(names[0])).offsets] == [0]
        assert (await sites.promote(groups=GroupSelection(excluded=["*-left-*"]))).groups == names[2:]


@pytest.mark.parametrize("config", [{"retention_ms": 3_600_000}, {"retention_bytes": 50_000}])
@simulated_sites
async def test_retention_that_would_delete_unread_records_is_in_the_way(sites, config):
    group, now_ms = sites.name, sites.target.clock.wall_ms()
    for number in range(10):
        record = NewRecord(random.Random(number).randbytes(10_000), timestamp_ms=now_ms - 7_200_000 * (number < 4))
        await sites.producer.append(sites.name, 0, [record])
    await sites.admin.alter_offsets(group, {TopicPartition(sites.name, 0): 1})
    missed = 3 if "retention_ms" in config else 4
    unread = f"about {missed + 1} of its records, and these groups have not read them: '{group}' ({missed})"
    assert unread in (await sites.preview(config=config)).obstacles[0]
    async with sites.mirror(config=config):
        await sites.has_offset(group, 1)
        assert unread in (await sites.force()).notes[0]
        with pytest.raises(PromotionRefusedError, match=re.escape(unread)):
            await sites.promote()
        await sites.target.alter_offsets(group, {TopicPartition(sites.name, 0): 5})
        assert any(note.endswith(f"about {missed + 1} of its records") for note in (await sites.promote()).notes)


@simulated_sites
async def test_rule_110_an_overtaken_copy_holds_offsets_back_and_is_named(sites, monkeypatch):
    topic, fetch = CompactedTopic(sites.name, sites.admin, sites.producer), CompactedSource.fetch

    async def fetch_up_to_end(*arguments):
        return [
            read._replace(batches=[one for one in read.batches if one.base_offset < len(KEYS)])
            for read in await fetch(*arguments)
        ]

    async def has_copied_first_end():
        return (await sites.status()).partitions[0].progress.end_offset >= len(KEYS)

    await sites.admin.alter_topic(sites.name, AT_REST)
    async with sites.mirror():
        await sites.reaches(0)
    await topic.fill()
    async with sites.source() as source:
        barrier = OutputBarrier(source, sites.target)
        assert "has not reached offset 10" in await barrier.look()
        await topic.overtake()
        with monkeypatch.context() as patch:
            patch.setattr(CompactedSource, "fetch", fetch_up_to_end)
            async with sites.mirror():
                await poll_until(has_copied_first_end)
        assert len(await sites.records(sites.here)) < len(KEYS)
        assert "compaction at the source is ahead" in await barrier.look()
        assert "keys may lack" in " ".join(" ".join(loss_statement(await sites.force())).split())
        async with sites.mirror():
            await sites.reaches(13)
        assert await barrier.look() == ""
        assert not (await sites.force()).partitions[0].may_lack_keys
