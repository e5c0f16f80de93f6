"""The states of queues as a backup keeps them, and the pages in which they come back."""

import json
from dataclasses import replace

import pytest

from penstock.backup.formats.backup_format import (
    METADATA,
    BackupManifest,
    PartitionBackup,
    QueueBackup,
    TopicBackup,
    decode_manifest,
    encode_manifest,
)
from penstock.backup.plans.backup_plan import StoredObjectInfo, pruning
from penstock.backup.plans.queue_plan import (
    PAGE_JOBS,
    pages_of,
    restored_partitions,
    restored_retries,
    saved_state,
)
from penstock.backup.plans.restore_plan import TopicToRestore
from penstock.node.coordinators.queue.operations import STATE_PAGE_JOBS
from penstock.v1.queue_service_pb2 import OpenJob, QueueOffset, QueuePartitionState, QueueStatePage

PLAIN = BackupManifest("b", 1, "c", "m", (), ())
WITH_QUEUE = replace(PLAIN, queues=(QueueBackup("q", {"lease_ms": 1}, ("t",), ("u",), "state"),))


def state_of(partition, offsets, topic="t", cursor=10**6, **fields):
    jobs = [OpenJob(offset=offset) for offset in offsets]
    return QueuePartitionState(topic=topic, partition=partition, cursor=cursor, jobs=jobs, **fields)


def test_every_manifest_has_the_current_format_and_the_settings_of_a_queue_in_one_place():
    assert json.loads(encode_manifest(PLAIN))["format"] == 4
    queue = replace(WITH_QUEUE.queues[0], settings={"lease_ms": 1, "priorities": {"t": 1}})
    stored = encode_manifest(manifest := replace(PLAIN, queues=(queue,)))
    (fields,) = json.loads(stored)["backup"]["queues"]
    assert (fields["settings"], fields["other_topics"]) == (queue.settings, ["u"])
    assert decode_manifest("m", stored) == manifest


def test_pruning_keeps_the_states_of_queues():
    state, former = "a" * 64, "b" * 64
    manifest = replace(WITH_QUEUE, queues=(replace(WITH_QUEUE.queues[0], state=state),))
    stored = {METADATA + name: StoredObjectInfo(1, 0) for name in (state, former)}
    assert pruning([manifest], 1, stored, 10**12).objects == (METADATA + former,)


@pytest.mark.parametrize("sizes", [[0], [PAGE_JOBS], [5, PAGE_JOBS + 1, 0, 3], [2 * PAGE_JOBS, 1], [1] * 3000])
def test_pages_have_all_jobs_and_fit_the_coordinator(sizes):
    partitions = [state_of(at, range(size)) for at, size in enumerate(sizes)]
    pages = list(pages_of(partitions, [QueueOffset(topic="dead")]))
    for page in pages:
        assert sum(len(one.jobs) for one in page.partitions) <= STATE_PAGE_JOBS
        assert not any(one.continued for one in page.partitions[1:])
    whole = QueueStatePage(partitions=partitions, retried=[QueueOffset(topic="dead")])
    assert saved_state(pages, {b"": len(sizes)}) == (whole, ())


def test_topics_and_partitions_that_are_newer_than_the_backup_are_left_out():
    known = state_of(0, [1], topic_id=b"a")
    page = QueueStatePage(partitions=[known, state_of(1, [2], topic_id=b"a"), state_of(0, [3], "u", topic_id=b"b")])
    assert saved_state([page], {b"a": 1}) == (QueueStatePage(partitions=[known]), ("u",))


def test_nothing_comes_back_above_the_end_of_a_log():
    found = [TopicToRestore(TopicBackup("t", "aa", 1, {}, (PartitionBackup(0, 5, ()),)), "new")]
    retried = [QueueOffset(topic_id=topic_id, offset=9) for topic_id in (b"\xaa", b"live", b"gone")]
    state = QueueStatePage(partitions=[state_of(0, [4, 5, 8], floor=7), state_of(0, [1], "u")], retried=retried)
    assert list(restored_partitions(state, found)) == [state_of(0, [4], "new", cursor=5, floor=5)]
    offsets = restored_retries(state, found, {b"live": "dead"})
    assert [(one.topic, one.offset) for one in offsets] == [("new", 5), ("dead", 9)]
