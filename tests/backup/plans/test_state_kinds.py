"""The table of state has a row for all that a cluster stores, and the manual shows it."""

from dataclasses import fields
from pathlib import Path

import pytest

from penstock.backup.plans.state_kinds import QUEUES, QUOTAS, STATE_KINDS, CopyTool, walk
from penstock.internal.v1 import offsets_pb2, queues_pb2, transactions_pb2
from penstock.raft.metadata import image
from penstock.raft.metadata.access import AccessControlImage

RECORD_TYPES = {
    image.OFFSETS_TOPIC: {*offsets_pb2.OffsetsKey.DESCRIPTOR.fields_by_name},
    image.TRANSACTIONS_TOPIC: {*transactions_pb2.TransactionKey.DESCRIPTOR.fields_by_name},
    image.QUEUES_TOPIC: {
        *queues_pb2.QueueLogRecord.DESCRIPTOR.fields_by_name,
        *queues_pb2.QueueLogChange.DESCRIPTOR.fields_by_name,
    }
    - {"metadata_version", "queues", "queue_id"},  # these only say what the others belong to
}


def test_all_that_a_cluster_stores_is_in_exactly_one_row():
    stored = [one.name for one in fields(image.MetadataImage) if one.name != "access"]
    stored += [f"access.{one.name}" for one in fields(AccessControlImage)]
    internal_topics = [value for name, value in vars(image).items() if name.endswith("_TOPIC")]
    stored += [f"{topic}.{name}" for topic in internal_topics for name in RECORD_TYPES[topic]]
    assert sorted(name for kind in STATE_KINDS for name in kind.stored_in) == sorted(stored)


@pytest.mark.parametrize("tool", CopyTool)
def test_a_kind_is_written_after_all_that_it_refers_to(tool):
    steps = {kind: None for kind in reversed(STATE_KINDS) if tool in kind.carried_by}
    order = [kind for kind, _ in walk(tool, steps)]
    left_behind = {QUOTAS} if tool is CopyTool.MIRROR else set()  # users work without their quotas
    assert [kind.name for at, kind in enumerate(order) if not set(kind.refers_to) <= {*order[:at], *left_behind}] == []


@pytest.mark.parametrize("odd", [QUEUES, QUOTAS], ids=["missing", "not carried"])
def test_a_tool_cannot_have_a_list_of_its_own(odd):
    kinds = {kind for kind in STATE_KINDS if CopyTool.MIRROR in kind.carried_by} ^ {odd}
    with pytest.raises(LookupError, match=odd.name):
        walk(CopyTool.MIRROR, dict.fromkeys(kinds))


def row_of(kind):
    tools = ", ".join(tool.value for tool in kind.carried_by) or "neither"
    return f"| {kind.name} | {tools} | {', '.join(one.name for one in kind.refers_to)} | {kind.conflict} |"


def test_the_manual_shows_the_table():
    assert "\n".join(map(row_of, STATE_KINDS)) in (Path(__file__).parents[3] / "docs/reference/backups.md").read_text()
