"""How the long tests are shared among processes, so that the processors are busy to the end.

Tests with real nodes mostly wait, and too many at once would disturb each other. So one process runs only tests that
compute (COMPUTING), at a lower priority. The others run all else first, a file at a time, and then help it.
"""

from xdist.scheduler import LoadFileScheduling
from xdist.workermanage import WorkerController

from tests import tiers

BACKGROUND = "gw0"
"""The process that only computes."""
NICENESS = 5
"""A third of the share of another process. With less, its tests could run into their timeouts."""
COMPUTING = (
    "client/tables/test_cells.py",
    "fuzz/",
    "node/coordinators/",
    "kafka/listener/groups/",
    "kafka/listener/test_messages.py",
    "node/partitions/",
    "protocol/test_headers.py",
    "protocol/test_messages.py",
    "raft/metadata/",
    "raft/test_journal_damage.py",
    "raft/test_machine_mutants.py",
    "simulation/cluster/",
    "simulation/store/",
    "backup/simulated/test_backup_hazards.py",
    "simulation/test_cluster.py",
    "simulation/test_consensus.py",
    "simulation/test_copying.py",
    "simulation/test_damage.py",
    "simulation/test_disasters.py",
    "simulation/test_finished_records.py",
    "simulation/test_waiting_tombstones.py",
    "simulation/test_frail_and_addresses.py",
    "simulation/test_guarantee.py",
    "simulation/test_keys.py",
    "simulation/test_lasting.py",
    "simulation/test_outcomes.py",
    "simulation/test_publishing.py",
    "simulation/test_members.py",
    "mirror/simulated/test_mirror.py",
    "simulation/test_move_goals.py",
    "simulation/test_queue_priorities.py",
    "simulation/test_queues.py",
    "simulation/test_regressions.py",
    "simulation/test_silence.py",
    "simulation/test_store.py",
    "simulation/test_teams.py",
    "backup/simulated/test_tiering.py",
    "simulation/test_tolerances.py",
    "simulation/test_transactions.py",
    "simulation/test_two_of_five.py",
    "simulation/test_voters.py",
    "simulation/test_wrong_clocks.py",
    "storage/test_copying.py",
    "storage/test_garbage.py",
    "storage/test_conversion_model.py",
    "storage/test_model.py",
)
"""Long tests that only compute, and share no expensive fixture: they get the time that the others leave."""


def _computes(name: str) -> bool:
    return tiers.is_in(name.removeprefix("tests/"), COMPUTING)


class LongScheduling(LoadFileScheduling):
    """A scheduler of pytest-xdist that hands out computing tests one by one, and only those to BACKGROUND."""

    def _split_scope(self, nodeid: str) -> str:
        return nodeid if _computes(nodeid) else super()._split_scope(nodeid)

    def _assign_work_unit(self, node: WorkerController) -> None:
        if node.gateway.id == BACKGROUND and any(other is not node and not other.shutting_down for other in self.nodes):
            scope = next(filter(_computes, self.workqueue), None)
            if scope is None:
                node.shutdown()
                return
            self.workqueue.move_to_end(scope, last=False)
        super()._assign_work_unit(node)
