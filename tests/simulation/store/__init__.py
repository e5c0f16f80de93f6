"""The store in simulation.

Worlds of the store alone (`world`), and the disks of other worlds: one in memory, one with the real store, held to the
same contract by one suite.
"""

from tests.simulation.store.disk import Disk, Fault, PowerLoss
from tests.simulation.store.lmdb_disk import LmdbDisk
from tests.simulation.store.memory_disk import MemoryDisk
from tests.simulation.store.plan import from_json, plan_of, to_json
from tests.simulation.store.world import run

__all__ = ["Disk", "Fault", "LmdbDisk", "MemoryDisk", "PowerLoss", "from_json", "plan_of", "run", "to_json"]
