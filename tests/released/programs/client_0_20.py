# releases: 6604ffb
"""Defaults and exceptions of plans, deleted offsets, forks, the backup service, and the transport for Celery."""

import asyncio
import json
import signal
import subprocess
import sys
import time
from datetime import UTC, datetime
from pathlib import Path

from cases import BOOTSTRAP, PATIENCE_S, eventually, has, new_topic, raises, run, take

from penstock.client import Admin, Consumer, GroupNotEmptyError, Producer, TopicPartition
from penstock.protocol.reasons import Reason
from penstock.testing import LocalBroker

FORKING = """
import multiprocessing, sys
from penstock.client import blocking

bootstrap, topic = sys.argv[1:]
producer = blocking.Producer(bootstrap)
producer.open()
producer.send_and_wait(topic, b"parent")
child = multiprocessing.get_context("fork").Process(target=producer.send_and_wait, args=(topic, b"child"))
child.start()
child.join()
producer.send_and_wait(topic, b"parent again")
producer.close()
sys.exit(child.exitcode)
"""
AT_A_TIME = """
import runpy, sys, time_machine

with time_machine.travel(float(sys.argv.pop(1))):
    runpy.run_module("penstock", run_name="__main__")
"""


async def output_of(*command, code=0):
    """Run a command, expect this exit code, and return what it has printed."""
    done = await asyncio.to_thread(subprocess.run, command, stdout=subprocess.PIPE, check=False, timeout=PATIENCE_S)
    assert done.returncode == code, done
    return done.stdout


def celery_app(prefix, **transport_options):
    from celery import Celery  # noqa: PLC0415  the other cases need not wait for it

    urls = ";".join(f"penstock://{address}/{prefix}" for address in BOOTSTRAP.split(","))
    app = Celery(broker=urls, set_as_current=False)
    app.conf.broker_transport = "penstock.client.celery:Transport"
    app.conf.broker_transport_options = transport_options
    return app


async def case_a_plan_is_refused_for_a_partition_that_has_changed(name):
    async def replicas():
        return [tuple(each.replicas) for each in (await admin.describe_topic(name)).partitions]

    changed, unchanged = TopicPartition(name, 0), TopicPartition(name, 1)
    async with Admin(BOOTSTRAP) as admin:
        await admin.create_topic(name, 2, 1)
        (first,), (second,) = await replicas()
        planned, meanwhile = {1, 2, 3} - {first}
        other = second % 3 + 1
        plan = await admin.plan_replicas({changed: [planned], unchanged: [other]})
        await admin.reassign_partitions({changed: [meanwhile]})
        errors = {each.partition: each.error for each in await admin.apply_plan(plan)}
        has(errors[0], reason=Reason.PARTITION_CHANGED)
        assert errors[1] is None
        await eventually(replicas, [(meanwhile,), (other,)])


async def case_offsets_are_deleted_unless_a_member_subscribes(name):
    await new_topic(name, b"record")
    partition = TopicPartition(name, 0)
    async with Admin(BOOTSTRAP) as admin:
        async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
            await take(consumer, 1)
            await consumer.commit()
            with raises(GroupNotEmptyError):
                await admin.delete_offsets(name, topics=[name])
        has((await admin.delete_offsets(name, topics=[name], validate_only=True))[partition], offset=1)
        has((await admin.delete_offsets(name, partitions=[partition]))[partition], offset=1)
    async with Consumer(BOOTSTRAP, group=name, topics=[name]) as consumer:
        has((await take(consumer, 1))[0], offset=0)


async def case_a_record_is_fixed_when_send_returns(name):
    await new_topic(name)
    headers = []
    async with Producer(BOOTSTRAP) as producer:
        for number in (b"0", b"1"):
            headers[:] = [("number", number)]
            await producer.send(name, number, headers=headers)
        headers.clear()
    async with Consumer(BOOTSTRAP, topics=[name]) as consumer:
        assert [dict(each.headers) for each in await take(consumer, 2)] == [{"number": b"0"}, {"number": b"1"}]


async def case_a_blocking_producer_connects_again_after_a_fork(name):
    await new_topic(name)
    await output_of(sys.executable, "-c", FORKING, BOOTSTRAP, name)
    async with Consumer(BOOTSTRAP, topics=[name]) as consumer:
        assert [each.value for each in await take(consumer, 3)] == [b"parent", b"child", b"parent again"]


async def case_the_backup_service_outlives_sighup_and_can_be_unregistered(name):
    async def backups():
        return len(json.loads(await output_of("penstock", "backup", "list", name, "--format", "json"))["backups"])

    async def has_more_than(count):
        return await backups() > count

    with LocalBroker() as broker:
        where = (name, "--bootstrap-server", broker.bootstrap)
        await output_of("penstock", "backup", "create", *where)
        service = await asyncio.create_subprocess_exec("penstock", "backup", "create", *where, "--every", "1s")
        await eventually(lambda: has_more_than(1), expected=True)
        service.send_signal(signal.SIGHUP)
        count = await backups()
        await eventually(lambda: has_more_than(count + 1), expected=True)
        service.terminate()
        assert await service.wait() == 0
        await output_of("penstock", "backup", "unregister", *where)
        await output_of("penstock", "backup", "unregister", *where, code=1)


async def case_the_last_backups_of_hours_are_kept(name):
    async def create(hours_ago, *options):
        when = str((time.time() // 3600 - hours_ago) * 3600)
        command = ("backup", "create", name, "--topics", name, *options, "--format", "json")
        return json.loads(await output_of(sys.executable, "-c", AT_A_TIME, when, *command))["backup"]

    def kept():
        return sorted(path.stem for path in Path(name).glob("backups/*.json"))

    await new_topic(name, b"record")
    made = [await create(4), await create(3), await create(2), await create(1, "--keep", "1", "--keep-hours", "3")]
    assert kept() == made[1:]
    await output_of("penstock", "backup", "prune", name, "--keep", "1", "--keep-hours", "2")
    assert kept() == made[2:]


async def case_celery_creates_its_topics_and_its_queue(name):
    def send():
        with celery_app(name) as app:
            app.send_task("add", [2, 3], task_id="now")
            app.send_task("add", [2, 3], task_id="later", eta=datetime(2200, 1, 1, tzinfo=UTC))

    await asyncio.to_thread(send)
    for kind, task_id in (("tasks", b"now"), ("delayed", b"later")):
        async with Consumer(BOOTSTRAP, topics=[f"{name}.{kind}.celery"]) as consumer:
            has((await take(consumer, 1))[0], key=task_id, partition=0)
    async with Admin(BOOTSTRAP) as admin:
        settings = (await admin.describe_queue(f"{name}.celery")).summary.settings
        has(settings, lease_ms=30_000, max_deliveries=5, dead_letter_topic=f"{name}.dead.celery")
        has((await admin.describe_topic(f"{name}.dead.celery")).config, retention_ms=None)


async def case_celery_refuses_the_prefix_of_redis(name):
    def send():
        with celery_app(name, global_keyprefix="shop") as app, raises(ValueError):
            app.send_task("add", [2, 3])

    await asyncio.to_thread(send)


run(globals())
