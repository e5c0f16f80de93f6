"""Machines whose nodes have the default timeouts and a page of metrics, and whose disks may hang."""

import asyncio
import copy
from dataclasses import replace

from penstock.node.parts.subsystem import BrokerStartError
from penstock.node.settings.config import Endpoint, NodeLimits
from penstock.raft.errors import RaftError
from penstock.storage import StorageError
from tests.simulation.cluster.consensus import JournalHangs
from tests.simulation.cluster.machine import Machine, SimPlatform
from tests.simulation.consensus.disk import MemoryDisk as JournalDisk
from tests.violation import Violation

METRICS_PORT = 9094
TWIN_NUMBERS = 1_000_000
"""Where a twin begins to count its processes and disks, which the invariants tell apart by these numbers."""


class HangingJournalDisk(JournalDisk):
    """The disk of a journal, on which a commit may never return."""

    hangs = False

    def commit(self, batch):
        if self.hangs:
            raise JournalHangs
        super().commit(batch)


def copy_of(journal):
    """Copy the disk of a journal."""
    other = copy.copy(journal)
    other.entries = list(journal.entries)
    other.repair()
    return other


class LastingPlatform(SimPlatform):
    async def in_thread(self, work):
        while self._machine.hangs:  # noqa: ASYNC110  nothing tells when a disk answers again
            await asyncio.sleep(0.5)
        return work()

    def consensus(self, config, machine):
        raft = super().consensus(config, machine)
        raft.settings["heartbeat_s"] = config.heartbeat_s
        raft.commit_s = lambda: self._machine.journal_commit_s
        raft.host = self._machine.host
        raft.may_be_outdated = self._machine.may_be_refused
        return raft

    def end_process(self):
        machine = self._machine
        if machine.world.is_repaired and not machine.may_be_refused:
            machine.world.fail(Violation(f"NobodyFails: {machine.host} has ended by itself"))
        super().end_process()


class PageListener:
    """Stands for the HTTP listener of a node's metrics: its machine has the pages while it listens."""

    def __init__(self, machine, pages):
        self.url = f"http://{machine.host}:{METRICS_PORT}"
        self._machine = machine
        self._pages = pages

    async def start(self):
        self._machine.pages = self._pages

    async def stop(self, grace_s):
        if self._machine.pages is self._pages:
            self._machine.pages = None


class LastingMachine(Machine):
    """See the module. It has the right time until a fault changes that."""

    platform = LastingPlatform

    def __init__(self, world, node_id, *, founding, host=""):
        super().__init__(world, node_id, founding=founding, host=host)
        self.clock_skew = world.time.skew_s[self.host] = -self.clock_offset
        self.journal_disk = HangingJournalDisk(node_id, world.unique(), founding=founding)
        self.pages = None
        self.slow_commit_s = self.journal_commit_s = 0.0
        self.advertises = None
        """A peer address that is not its own."""
        self.may_be_refused = False
        """Its process may end with an error, as one does that must not run."""

    def config(self):
        config = super().config()
        limits = NodeLimits(offsets_topic_partitions=1, transactions_topic_partitions=1, queues_topic_partitions=1)
        metrics, peer = Endpoint(self.host, METRICS_PORT), self.advertises or config.peer_advertise
        return replace(config, limits=limits, metrics_listen=metrics, peer_advertise=peer)

    def commit_s(self):
        return super().commit_s() + self.slow_commit_s

    def ended(self):
        super().ended()
        self.pages = None

    def _ended(self, process, task):
        error = None if task.cancelled() else task.exception()
        is_refused = self.may_be_refused and isinstance(error, BrokerStartError | StorageError | RaftError)
        if self.process is process and is_refused:
            self.world.trace("refused", self.host, str(error))
            self.world.lose(self, silently=False)
        super()._ended(process, task)

    def snapshot(self):
        """Copy both disks of the running machine."""
        return self.disk.copy(), copy_of(self.journal_disk)

    def start_from(self, snapshot):
        """Put a snapshot in the place of both disks."""
        self.disk.restore(snapshot[0])
        self.journal_disk = copy_of(snapshot[1])
        self.copies_restored += 1
        self.journal_copies += 1

    def twin(self):
        """Make another machine with this one's id, formatted to join."""
        twin = LastingMachine(self.world, self.node_id, founding=False, host=f"twin{self.node_id}")
        twin.generations = twin._losses = twin.journal_copies = TWIN_NUMBERS
        twin.may_be_refused = True
        return twin
