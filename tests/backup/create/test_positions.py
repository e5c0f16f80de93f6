"""The positions that a backup saves when it lacks outputs, and what its manifest says about itself."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from penstock.backup.create.positions import earlier_state, first_jobs
from penstock.backup.errors import DamagedObjectError
from penstock.backup.formats.backup_format import BackupManifest, decode_manifest, encode_manifest, name_of
from penstock.backup.formats.log_end import LogId
from penstock.backup.plans.queue_plan import LOG_START
from penstock.v1.queue_service_pb2 import QueueStatePage

MANIFEST = BackupManifest("name", 0, "c", "m", (), (), inexact=())


def state(cursor, *jobs, topic_id=b"a"):
    return QueueStatePage(
        partitions=[{"topic_id": topic_id, "cursor": cursor, "jobs": [{"offset": at} for at in jobs]}]
    )


def test_rule_111_a_job_is_done_only_if_it_was_done_in_both_states():
    assert earlier_state(state(9, 1, 7), state(5, 3)) == state(5, 1, 3)
    assert earlier_state(state(2), state(5, 1, 3)) == state(2, 1)
    assert earlier_state(state(9, 1), state(5, topic_id=b"former")) == state(LOG_START)


@pytest.mark.parametrize(("inexact", "is_restore_point"), [((), True), (("why",), False), (None, False)])
def test_a_manifest_says_whether_it_is_a_restore_point(inexact, is_restore_point):
    read = decode_manifest("path", encode_manifest(replace(MANIFEST, inexact=inexact)))
    assert (read.inexact, read.is_restore_point) == (inexact, is_restore_point)


def test_a_later_field_is_ignored_unless_the_manifest_requires_it():
    def read_with(**fields):
        backup = json.loads(encode_manifest(MANIFEST))["backup"] | fields
        checksum = name_of(json.dumps(backup, sort_keys=True, separators=(",", ":")).encode())
        return decode_manifest("path", json.dumps({"format": 4, "sha256": checksum, "backup": backup}).encode())

    assert read_with(later=1) == MANIFEST
    with pytest.raises(DamagedObjectError, match=r"requires \['later'\].*upgrade"):
        read_with(later=1, requires=["later"])


def test_an_earlier_state_can_retry_the_letters_that_were_retired_since():
    now, then = state(9), state(9)
    now.retried.add(topic_id=b"letters", offset=7)
    now.partitions[0].retired.add(offset=3, below=9)
    then.retried.add(topic_id=b"letters", offset=2)
    for one in (now, then):
        one.partitions[0].retired.add(offset=4, below=8)
    assert earlier_state(now, then) == then


def test_a_job_that_is_open_by_its_letter_needs_that_and_not_its_record():
    saved = state(9, 1, 7)
    saved.partitions[0].jobs[0].letter.offset = 3
    saved.retried.add(topic_id=b"letters", offset=5)
    topic, records = saved.partitions[0].topic, LogId(saved.partitions[0].topic_id, 0)
    letters = SimpleNamespace(topic_id=b"letters", partitions=[0], config=SimpleNamespace(finished_retention_ms=0))
    log = LogId(b"letters", 0)
    assert [*first_jobs(saved, {topic: letters})] == [(records, 7), (log, 3), (log, 5)]
    assert [*first_jobs(saved, {})] == [(records, 1)]
