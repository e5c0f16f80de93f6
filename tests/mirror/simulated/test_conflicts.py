"""Each conflict in the table of state: what a restore, a mirror, a promotion and their dry runs do."""

import json
from collections.abc import Callable
from contextlib import AsyncExitStack
from typing import NamedTuple

import grpc
import pytest

from penstock.backup.plans import state_kinds
from penstock.backup.plans.state_kinds import RECORDS, SCHEMAS, STATE_KINDS, TOPICS, CopyTool, StateKind
from penstock.client import Acl, Consumer, NewRecord, Producer, TopicPartition
from penstock.v1.queue_service_pb2_grpc import QueueServiceStub
from tests.cluster.queues.queueing import RawQueue, seconds
from tests.commands import Commands
from tests.mirror.sites import simulated_sites
from tests.waiting import poll_until

pytestmark = pytest.mark.long

# ---- the cases. Each registers as many schemas on both sides, so the next ids stay the same.


async def register(stack, admin, subject, schema):
    async def forget():
        await admin.delete_schemas(subject)
        await admin.delete_schemas(subject, permanent=True)

    stack.push_async_callback(forget)
    return (await admin.register_schema(subject, schema, format="avro")).id


async def taken_id(sites, stack):
    await register(stack, sites.target, "own", '"bytes"')
    return await register(stack, sites.admin, f"{sites.name}-value", '"long"')


async def other_id(sites, stack):
    await register(stack, sites.target, "own", '"string"')
    async with AsyncExitStack() as fillers:
        await register(fillers, sites.admin, "filler", '"int"')
        await register(fillers, sites.target, "filler", '"int"')
    await register(stack, sites.admin, f"{sites.name}-value", '"string"')


async def taken_id_in_record(sites, stack):
    schema_id = await taken_id(sites, stack)
    await sites.producer.append(sites.name, 0, [NewRecord(b"\0" + schema_id.to_bytes(4) + b"\2")])


async def taken_topic(sites, _):
    await sites.target.create_topic(sites.name, 1)


async def own_topic(sites):
    await sites.target.create_topic(name := f"own-{sites.name}", 1)
    return name


async def group_with_member(sites, stack):
    await sites.admin.alter_offsets(sites.name, {TopicPartition(sites.name, 0): 0})
    consumer = Consumer(sites.here, group=sites.name, topics=[await own_topic(sites)], auto_commit=False)
    await stack.enter_async_context(consumer)

    async def has_joined():
        await consumer.poll(timeout=0.05)
        return consumer.assignment()

    await poll_until(has_joined)


async def queue_for_group(sites, _):
    await sites.admin.alter_offsets(sites.name, {TopicPartition(sites.name, 0): 0})
    await sites.target.create_queue(sites.name)


async def queue_with_worker(sites, stack):
    await sites.admin.create_queue(sites.name, [sites.name])
    channel = await stack.enter_async_context(grpc.aio.insecure_channel(sites.here))
    queue = RawQueue(None, {1: QueueServiceStub(channel)})
    queue.name, queue.topic = sites.name, await own_topic(sites)
    await sites.target.create_queue(queue.name, [queue.topic])
    async with Producer(sites.here) as producer:
        await producer.send_and_wait(queue.topic, b"job")
    await queue.take_exactly(1, lease=seconds(3600))


async def group_for_queue(sites, _):
    await sites.admin.create_queue(sites.name, [sites.name])
    await sites.target.alter_offsets(sites.name, {TopicPartition(await own_topic(sites), 0): 0})


class Case(NamedTuple):
    set_up: Callable
    restore_says: str
    mirror_says: str | None
    """None if this is no conflict for a mirror."""


CASES = {
    "an id or a version has another schema": Case(taken_id, "cannot take the schemas", "cannot be copied"),
    "a schema has another id": Case(other_id, "cannot take the schemas", None),  # a mirror keeps both ids
    "a topic has the name": Case(taken_topic, "these topics exist", "another topic has its name here"),
    "a schema id in the records would mean something else": Case(
        taken_id_in_record, "is another schema here", "cannot be copied"
    ),
    # A mirror writes beside the members, and never replaces what they have committed.
    "the group has members": Case(group_with_member, "has members", None),
    "a queue has its name": Case(queue_for_group, "is the name of a queue", "is a queue"),
    "the queue has workers": Case(queue_with_worker, "it has workers", "another queue of its name"),
    "a group has its name": Case(group_for_queue, "is a consumer group", "is a consumer group"),
}
CONFLICTS = {text: kind for kind in STATE_KINDS if kind.conflict for text in kind.conflict.split(", or ")}


def test_each_conflict_of_the_table_has_a_case():
    assert list(CONFLICTS) == list(CASES)


async def contents(admin):
    """Return all that a restore or a mirror writes, but the records: they need a topic."""
    return (
        await admin.read_metadata(),
        {one.name: (one.topic_id, one.config) for one in await admin.list_topics()},
        {one.group_id: await admin.group_offsets(one.group_id) for one in await admin.list_groups()},
        {one.name: (one.settings, one.topics) for one in await admin.list_queues()},
    )


@pytest.mark.parametrize("conflict", CASES, ids=lambda text: CASES[text].set_up.__name__)
@simulated_sites
async def test_a_conflict_is_refused(sites, conflict, capsys, tmp_path):
    kind, case, name = CONFLICTS[conflict], CASES[conflict], sites.name
    source = "--from", sites.there, *(() if kind in {SCHEMAS, RECORDS} else ("--no-schemas",))
    restore = "backup", "restore", tmp_path, "--topics", name, *(("--metadata",) if kind is SCHEMAS else ())
    mirror, promote = ("mirror", "run", "--topics", name, *source), ("mirror", "promote", name, *source)

    async def refuses(words, *command):
        before = await contents(sites.target)
        answer = Commands(capsys, sites.here).run(*command, "--format", "json", code=1).json
        assert words in json.dumps(answer.get("error") or answer["obstacles"]), command
        assert await contents(sites.target) == before, command

    async with AsyncExitStack() as stack:
        await case.set_up(sites, stack)
        Commands(capsys, sites.there)("backup", "create", tmp_path, "--topics", name)
        await refuses(case.restore_says, *restore, "--dry-run")
        await refuses(case.restore_says, *restore)
        if case.mirror_says is None:
            Commands(capsys, sites.here)(*mirror, "--dry-run")
            return
        await refuses(case.mirror_says, *mirror, "--dry-run")
        if kind in {SCHEMAS, TOPICS, RECORDS}:
            await refuses(case.mirror_says, *mirror)
        if kind is TOPICS:
            return
        before = await contents(sites.target)
        async with sites.mirror():  # without schemas. It copies the topic, and leaves a group or a queue out
            if kind not in {SCHEMAS, RECORDS}:
                await sites.leaves_out(case.mirror_says)
        assert (await contents(sites.target))[2:] == before[2:]
        await refuses(case.mirror_says, *promote, "--quiet-time", 0, "--dry-run")
        await refuses(case.mirror_says, *promote, "--quiet-time", 0)
        if kind is SCHEMAS:
            await refuses(case.mirror_says, "mirror", "promote", "--schemas", *source, "--dry-run")


@pytest.mark.parametrize(
    ("words", "options"),
    [
        ("another topic has its name here", "--topics {}"),
        ("the source has no topic", "--topics {}-missing"),
        ("replication factor", "--topics {0} --rename {0}=free --replication-factor 3"),
    ],
    ids=["taken", "missing", "refused"],
)
@simulated_sites
async def test_a_mirror_that_ends_for_its_topics_has_copied_no_schemas_and_no_acls(sites, capsys, words, options):
    async with AsyncExitStack() as stack:
        await taken_topic(sites, stack)
        await register(stack, sites.admin, f"{sites.name}-value", '"double"')
        await register(stack, sites.target, "own", '"double"')  # the same schema with the same id is no conflict
        acls = [Acl("User:reader", "read", "group", sites.name)]
        await sites.admin.add_acls(acls)
        stack.push_async_callback(sites.admin.remove_acls, acls)
        before = await contents(sites.target)
        command = "mirror", "run", *options.format(sites.name).split(), "--from", sites.there, "--acls"
        answer = Commands(capsys, sites.here).run(*command, "--format", "json", code=1).json
        assert words in answer["error"]["message"]
        assert await contents(sites.target) == before


@simulated_sites
async def test_no_promotion_passes_over_a_new_kind(sites, monkeypatch):
    async with sites.mirror():
        await sites.reaches(0)
    monkeypatch.setattr(state_kinds, "STATE_KINDS", (*STATE_KINDS, StateKind("widgets", (), (CopyTool.MIRROR,))))
    for validate_only in (True, False):
        for promote in (sites.promote, sites.force):
            with pytest.raises(LookupError, match="widgets"):
                await promote(validate_only=validate_only)
