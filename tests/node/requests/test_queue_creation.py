"""Workers that create their queues at the same time."""

import asyncio
from types import SimpleNamespace
from unittest import mock

from penstock.node.requests.queues.changes import QueueChanges
from penstock.raft.metadata.command import SUPPORTED_LEVEL
from penstock.raft.metadata.queues import QueueSettings


async def test_the_workers_of_one_queue_make_one_change_and_hold_up_no_other_queue():
    asked = []

    async def change_queue(request, _timeout_s):
        asked.append(request.change.name)
        await asyncio.Event().wait()

    view = SimpleNamespace(image=SimpleNamespace(queues={}, feature_level=SUPPORTED_LEVEL))
    changes = QueueChanges(view, SimpleNamespace(change_queue=change_queue), None, None, None)
    changes.prepare = mock.AsyncMock()
    workers = [asyncio.create_task(changes.ensure(name, QueueSettings(), 60)) for name in ["ads"] * 100 + ["shop"]]
    await asyncio.sleep(0)
    assert asked == ["ads", "shop"]
    for worker in workers:
        worker.cancel()
