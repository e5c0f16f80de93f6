"""Simulated clusters for tests of backups, whose locations are real folders."""

import asyncio
import functools
import inspect
from contextlib import contextmanager
from unittest import mock

from penstock.cli.tools import backup
from tests.simulation.scripted import simulated

PATIENCE_S = 300
"""The virtual time that an `async` test may take."""


def simulated_clusters(test):
    """Decorate a test. Its first parameter gets `running`, which starts a cluster for the time of a `with` block."""

    async def in_time(work):
        async with asyncio.timeout(PATIENCE_S):
            await work

    @simulated(nodes=1)
    @functools.wraps(test)
    def run(first, **named):
        first.kill(1)  # it only lends its network and its clock

        @contextmanager
        def running(tier_location="", nodes=1, **limits):
            yield (cluster := first.another(nodes, tier_location, **limits))
            for node_id in cluster.node_ids:
                cluster.kill(node_id)

        with mock.patch.object(backup, "_wall_ms", side_effect=lambda: int(first.time() * 1000)):
            if inspect.iscoroutine(work := test(running, **named)):
                first.run(in_time(work))

    return run
