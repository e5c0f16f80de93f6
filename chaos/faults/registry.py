"""The table of all faults that the chaos suite can inject, by group and by name."""

from collections.abc import Mapping

from penstock.chaos.faults import (
    addresses,
    bad_blocks,
    changes,
    clock,
    disks,
    full_moves,
    groups,
    lasting,
    links,
    membership,
    mirror,
    process,
    queues,
    silence,
    tier,
)
from penstock.chaos.faults.base import Fault

GROUPS: Mapping[str, tuple[Fault, ...]] = {
    "process": process.FAULTS,
    "stop": (process.StopAll(),),
    "membership": membership.FAULTS,
    "address": addresses.FAULTS,
    "machine": silence.FAULTS,
    "link": links.FAULTS,
    "disk": disks.FAULTS,
    "full": (full_moves.MoveOffFull(),),
    "damage": (bad_blocks.BadBlocks(),),
    "clock": clock.FAULTS,
    "group": groups.FAULTS,
    "queue": queues.FAULTS,
    "change": changes.FAULTS,
    "lasting": (*lasting.FAULTS, clock.WrongClocks()),
    "tier": tier.FAULTS,
    "mirror": mirror.OF_PROCESS,
    "mirror-link": mirror.OF_LINKS,
    "mirror-node": mirror.OF_NODES,
}
FAULTS: Mapping[str, Fault] = {fault.name: fault for faults in GROUPS.values() for fault in faults}
