"""Deliberate bugs in the streams between nodes and in probes. Frail worlds must show each."""

from functools import partial

from penstock.internal.v1 import replication_pb2 as pb
from penstock.node.cluster.controller.core import ControllerCore
from penstock.node.partitions.replication import source
from penstock.node.partitions.replication.events import ReplicaSessionKey
from penstock.node.partitions.replication.fetcher import ReplicaFetcher
from penstock.node.partitions.replication.shell import ReplicaShell
from penstock.node.partitions.replication.source import FollowerSession, FollowerStream
from penstock.storage import StorageError
from tests.mutation import Mutant, failures
from tests.simulation.frail import run

_open, _on_probed = FollowerStream._open, ControllerCore.on_probed


_mutant = partial(Mutant, worlds=failures(run), budget=800)


def _takes_any_slot(self: ReplicaFetcher, replica: ReplicaShell) -> None:
    self._last_slot += 1
    session = ReplicaSessionKey(self._node_epoch, self._stream_number, self._last_slot)
    self._slots[self._last_slot] = (replica, session)
    replica.connect(self, session)


def _ignores_high_slots(self: FollowerStream, message: pb.OpenPartition) -> None:
    if message.slot < source.SLOTS_PER_STREAM:
        _open(self, message)


async def _reads_once(self: FollowerStream, slot: FollowerSession, start: int) -> None:
    """A read that has failed is repeated only when something else wakes the slot."""
    try:
        if slot.replica.log is not None:
            slot.cold = await self._dependencies.read_for_follower(self.node_id, slot.replica.log, start, 1 << 20)
            if slot.cold and slot.cold[0].base_offset < start:
                slot.cold[0] = source.begin_at(slot.cold[0], start)
    except StorageError, ValueError:
        return
    finally:
        slot.reading = False
    slot.wake()


def _any_probe_counts(self: ControllerCore, node_id: int, now_ms: int, *, refused: bool) -> None:
    if (session := self._sessions.find(node_id)) is not None:
        self._probing[node_id] = session
    _on_probed(self, node_id, now_ms, refused=refused)


MUTANTS = [
    _mutant(
        "slots run out",
        "11",
        "a stream goes on after its last slot, and the leader ignores what is opened in it",
        ((ReplicaFetcher, "_connect", _takes_any_slot), (FollowerStream, "_open", _ignores_high_slots)),
        budget=300,
    ),
    _mutant(
        "read tried once",
        "29",
        "a read for a follower that has failed is not repeated",
        ((FollowerStream, "_read_cold", _reads_once),),
        budget=300,
    ),
    _mutant(
        "any probe counts",
        "44",
        "a connection that a former process refused fences the present one",
        ((ControllerCore, "on_probed", _any_probe_counts),),
        budget=300,
    ),
]
