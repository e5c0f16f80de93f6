"""Asks a leader to read its log before a follower drops its own for a seed (rule 75). Loop thread only."""

import asyncio
import contextlib
import logging
from collections.abc import Callable

import grpc

from penstock.node.partitions import Partition
from penstock.node.partitions.repair.copier import RangeCopier
from penstock.node.partitions.replicas import ReplicaManager
from penstock.storage import Log, PartitionKey

LOG = logging.getLogger("penstock.node.partitions.repair.leader_check")

PAUSE_MS = 500
"""The pause before a leader is asked again for an offset that it could not read."""


class LeaderChecks:
    """The checks of all followers of this node. `new_copier` returns a copier that asks the given node."""

    def __init__(self, replicas: ReplicaManager, new_copier: Callable[[Partition, Log, int], RangeCopier]) -> None:
        self._replicas, self._new_copier = replicas, new_copier
        self._checks: dict[PartitionKey, tuple[int, asyncio.Task[bool]]] = {}
        """For each follower that is to drop its log: the leader epoch, and the task that asks that leader."""
        self._is_closed = False

    def is_whole(self, key: PartitionKey, start: int) -> bool:
        """Whether the leader has shown that it can read what this follower has from `start` on.

        If not, it is asked in the background. An answer counts once, and only while the follower waits for its seed.
        """
        if key in self._checks:
            self._drop_if_outdated(key)
        if key in self._checks:
            if not (check := self._checks[key][1]).done():
                return False
            del self._checks[key]
            return not check.cancelled() and check.result()  # a channel that closes cancels its calls
        if (partition := self._replicas.find(key)) is not None and not self._is_closed:
            self._checks[key] = partition.leader_epoch, asyncio.create_task(self._check(partition, start))
        return False

    def is_waiting(self, key: PartitionKey) -> bool:
        """Whether this follower is to drop its log, and waits for its leader's answer."""
        return key in self._checks and not self._checks[key][1].done()

    def tick(self) -> None:
        """End the checks that nobody waits for."""
        for key in list(self._checks):
            self._drop_if_outdated(key)

    async def close(self) -> None:
        """End all checks."""
        self._is_closed = True
        tasks = [check for _, check in self._checks.values()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _drop_if_outdated(self, key: PartitionKey) -> None:
        """End a check if its follower has another leader, or goes on without a seed."""
        (leader_epoch, check), partition = self._checks[key], self._replicas.find(key)
        core = None if partition is None else partition.shell.core
        follower = None if core is None else core.follower
        if follower is None or follower.leader_epoch != leader_epoch or follower.is_replicating:
            check.cancel()
            del self._checks[key]

    async def _check(self, partition: Partition, start: int) -> bool:
        """Let the leader read its log, and wait while it repairs what is damaged.

        What was read before a wait may have been damaged since, so a pass with a wait is followed by another. Failed
        calls cause that only once, or a large log on an unsteady link would never be done.
        """
        core, log = partition.shell.core, partition.shell.log
        if core is None or log is None or core.follower is None:
            return False
        leader, first, has_waited = core.follower.leader, start, False
        is_first_pass, must_repeat = True, False
        with contextlib.suppress(grpc.aio.UsageError):  # the channel was closed
            while True:
                copier = self._new_copier(partition, log, leader)
                if await copier.is_whole(leader, start, core.log.log_end_offset):
                    if not must_repeat:
                        return True
                    start, is_first_pass, must_repeat = first, False, False
                    continue
                why = copier.silent.get(leader)
                start = max(start, copier.whole_below)
                must_repeat |= start > first and (why is None or is_first_pass)
                if why is None and not has_waited:
                    has_waited = True
                    text = "partition %s: keeps its log until node %d can read offset %d, and is then copied again"
                    LOG.warning(text, partition.name, leader, start)
                await asyncio.sleep(PAUSE_MS / 1000)
        return False
