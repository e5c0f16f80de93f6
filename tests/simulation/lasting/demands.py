"""What is demanded of a cluster with a sound core. A failure begins with the name of its demand.

LASTING_SKIP=H,L2-log   leaves out the demands whose names begin so; the facts of a world still count them
"""

import os

from tests.violation import Violation

SKIP_VARIABLE = "LASTING_SKIP"
BOUND_S = 30.0
"""No client waits longer for the core, and health knows of all that has lasted so long."""
HEALTHY_AFTER_S = 60.0
RETURN_S = 5_200.0
"""The longest pause before a node that has relapsed leads again, and some time to do it."""
UNMET = "unmet: "

DEMANDS = {
    "L1-write": "the Python client writes to each partition that has enough replicas in the core",
    "L1-publish": "so does Publish, at each node of the core",
    "L1-pace": "and the cluster keeps up with a steady load",
    "L1-group": "a group reads and commits these partitions",
    "L1-read": "a consumer gets the records that are on the disks, whatever a tier's location does",
    "L1-queue": "a worker takes and settles jobs",
    "L1-transaction": "transactions are committed",
    "L1-new": "a new client of each kind gets its first work done",
    "L1-at-once": "a node that has long served nobody says so at once, and waits for no other node",
    "L1-stale": "no node serves with metadata that is long outdated",
    "L1-answer": "no append waits in a node that serves nobody",
    "L2-leaders": "few leaders are elected, and ever fewer",
    "L2-controllers": "so are controllers",
    "L2-all-slow": "and none of either because all disks have become slow",
    "L2-isr": "in-sync replicas change rarely, and ever more rarely",
    "L2-log": "each node logs few lines, and ever fewer",
    "L2-threads": "reads that hang take only a few threads for each log",
    "L3-in-sync": "when the fault is lifted, all replicas get in sync",
    "L3-leads": "and each partition gets its preferred leader",
    "H1-green": "no node says healthy while a client stands still, a replica is out of sync, or a link is dead",
    "H1-names": "a node of the core then names the node at fault",
    "H1-alert": "and the expression of a shipped alert is true",
    "H1-twin": "a second process with a node's id ends, or health names that node",
    "H2-red": "a minute without faults means healthy",
    "H2-alert": "no alert's expression is true in a cluster that has never had a fault",
    "H3-stop": "what has worked goes on without a node that restart-check lets go offline",
    "H3-stay-up": "restart-check lets the faulty node go if the core has enough replicas",
}


class Demands:
    """Ends a world at the first demand that is not met, unless that is left out."""

    def __init__(self, world):
        self._world = world
        self.skipped = tuple(name for name in os.environ.get(SKIP_VARIABLE, "").split(",") if name)
        self.unmet = {}
        """The first failure of each demand."""

    def breach(self, name, text):
        assert name in DEMANDS
        if name in self.unmet:
            return
        world = self._world
        self.unmet[name] = f"{name}: {text}"
        world.trace("unmet", name, text)
        world.checks.count(UNMET + name)
        if not name.startswith(self.skipped):
            world.fail(Violation(self.unmet[name]))
