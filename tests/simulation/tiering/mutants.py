"""The deliberate bugs of the tests of tiers that whole clusters must show too."""

import inspect

from penstock.client.backup.segment_writer import SegmentWriter
from penstock.node.services.health import tier_health
from tests.mutation import Edit, Mutant, failures
from tests.node.partitions.tier.test_rules import MUTANTS as OF_RULES
from tests.simulation.tiering import run


def _mutant(rule, name, what, edit, *, first_seed=0):
    return Mutant(name, str(rule), what, (edit,), worlds=failures(run), budget=30, first_seed=first_seed)


def _of_rules(name, what, first_seed):
    rule, owner, function, *texts = OF_RULES[name]
    if inspect.isclass(owner):  # a method is changed without the indentation of its class
        texts = [text.replace("\n    ", "\n") for text in texts]
    return _mutant(rule, name, what, Edit(owner, function, *texts), first_seed=first_seed)


MUTANTS = [
    _of_rules("local retention passes the tier", "records leave the disks before a backup has them", 13),
    _of_rules("clients hear the local start", "the records of the tier count as deleted", 13),
    _of_rules("searches ignore the tier", "a search by time finds only records on the disks", 13),
    _mutant(
        95,
        "segments are not read back",
        "a torn segment is attached",
        Edit(SegmentWriter, "write_checked", "await self._repository.read(path)", "pass"),
        first_seed=11,
    ),
    _of_rules("any pointer may be replaced", "retention, a trim and a backup undo each other's changes", 31),
    _of_rules("a trim leaves the pointer", "trimmed records are still read from the tier", 26),
    _of_rules("a backup brings its own start", "an attach brings deleted records back", 13),
    _of_rules("forgotten epochs are another history", "after a restart, a leader refuses its own tier", 13),
    _mutant(
        "health",
        "healthy without the location",
        "a leader that cannot read its tier says nothing",
        Edit(tier_health.TierHealthMonitor, "_of_reading", "if failed:", "if False:"),
        first_seed=9,
    ),
    _mutant(
        "health",
        "healthy without backups",
        "records wait for a backup for ever, and nobody says so",
        Edit(tier_health.TierHealthMonitor, "_of_saving", "elif late:", "elif False:"),
        first_seed=42,
    ),
]
