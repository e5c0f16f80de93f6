"""How the long tests are shared among processes, so that the processors are busy to the end.

Tests with real nodes mostly wait, and too many at once would disturb each other. So one process runs only tests that
compute (tiers.COMPUTING), at a lower priority. The others run all else first, a file at a time, and then help it.
"""

from xdist.scheduler import LoadFileScheduling
from xdist.workermanage import WorkerController

from tests import tiers

BACKGROUND = "gw0"
"""The process that only computes."""
NICENESS = 5
"""A third of the share of another process. With less, its tests could run into their timeouts."""


def _computes(name: str) -> bool:
    return tiers.is_in(name.removeprefix("tests/"), tiers.COMPUTING)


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
