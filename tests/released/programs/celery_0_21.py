# releases: 6604ffb
"""Celery with a URL alone: priorities, revocations, dead letters, tasks from other languages, and limits of time."""

import asyncio
import json
import os
import signal
import sys
import uuid
from pathlib import Path

from cases import BOOTSTRAP, PATIENCE_S, deliver, eventually, has, new_topic, raises, run, take
from celery import Celery
from celery.exceptions import TaskError
from kombu.exceptions import OperationalError

from penstock.client import Admin, Consumer, Producer

TASKS = """
from celery import Celery

app = Celery("tasks")


@app.task
def add(x, y):
    return x + y
"""
RESULTS = Path("results").resolve()


def url(prefix):
    return ";".join(f"penstock://{address}/{prefix}" for address in BOOTSTRAP.split(","))


def celery_app(prefix, **settings):
    app = Celery(broker=url(prefix), set_as_current=False)
    app.conf.update(settings)
    return app


async def priorities_after(prefix, priority, **settings):
    """Send a task with this priority. Return its topic's priority in the queue, with the topic's name."""

    def send():
        with celery_app(prefix, **settings) as app:
            app.send_task("add", [2, 3], priority=priority)

    await asyncio.to_thread(send)
    async with Admin(BOOTSTRAP) as admin:
        topics = [each.name for each in await admin.list_topics() if each.name.startswith(f"{prefix}.tasks")]
        (topic,) = [each for each in topics if (await admin.list_offsets(each, "latest"))[0].offset]
        settings = (await admin.describe_queue(f"{prefix}.celery")).summary.settings
    return topic.removeprefix(prefix), settings.priorities.get(topic, 0)


async def case_the_steps_of_redis_round_down_and_go_after_0(name):
    topic, priority = await priorities_after(name, 5, broker_transport_options={"queue_order_strategy": "priority"})
    assert (topic, priority < 0) == (".tasks-low3.celery", True), (topic, priority)


async def case_a_priority_of_rabbitmq_goes_before_0(name):
    topic, priority = await priorities_after(name, 5, task_queue_max_priority=10)
    assert (topic, priority > 0) == (".tasks-high5.celery", True), (topic, priority)


async def case_a_priority_without_a_setting_has_no_effect(name):
    assert await priorities_after(name, 5) == (".tasks.celery", 0)


async def case_delay_gives_up_within_the_limits_of_the_program(name):
    def send():
        with celery_app(name, broker_connection_timeout=2, task_publish_retry=False) as app:
            app.send_task("add", [2, 3])

    async def is_measured():
        return any(each.used for each in await admin.list_prefix_quotas() if each.prefix == name)

    await new_topic(f"{name}.filled", b"record")
    async with Admin(BOOTSTRAP) as admin:
        await admin.set_prefix_quota(name, {"stored_bytes": 1})
    try:
        for address in BOOTSTRAP.split(","):
            async with Admin(address) as admin:
                await eventually(is_measured, expected=True)
        with raises(OperationalError):  # without the limits, this takes eight minutes
            await asyncio.to_thread(send)
    finally:
        async with Admin(BOOTSTRAP) as admin:
            await admin.remove_prefix_quota(name)


async def case_a_revoked_task_and_a_dead_letter_get_results(name):
    def send():
        revoked, unknown = app.send_task("tasks.add", [1, 1]), app.send_task("tasks.unknown")
        revoked.revoke()
        return revoked, unknown

    def check_results():
        assert app.AsyncResult(foreign["headers"]["id"]).get(PATIENCE_S) == 5
        with raises(TaskError):
            unknown.get(PATIENCE_S)
        has(revoked, state="REVOKED")

    foreign = {
        "headers": {"task": "tasks.add", "id": str(uuid.uuid4())},
        "body": "[[2, 3], {}, {}]",
        "content-type": "application/json",
        "content-encoding": "utf-8",
        "properties": {"delivery_info": {"exchange": "", "routing_key": "celery"}},
    }
    backend = RESULTS.as_uri()
    with celery_app(name, result_backend=backend) as app:
        revoked, unknown = await asyncio.to_thread(send)
        async with Producer(BOOTSTRAP) as producer:
            await deliver(producer, f"{name}.tasks.celery", json.dumps(foreign).encode())
        command = (sys.executable, "-m", "celery", "-A", "tasks", "worker", "--pool", "solo")
        variables = {"CELERY_BROKER_URL": url(name), "CELERY_RESULT_BACKEND": backend}
        worker = await asyncio.create_subprocess_exec(*command, env=os.environ | variables)
        await asyncio.to_thread(check_results)
    async with Consumer(BOOTSTRAP, topics=[f"{name}.dead.celery"]) as letters:
        has((await take(letters, 1))[0], key=unknown.id.encode())
    worker.send_signal(signal.SIGTERM)
    assert await worker.wait() == 0, worker.returncode


Path("tasks.py").write_text(TASKS)
RESULTS.mkdir()
run(globals())
