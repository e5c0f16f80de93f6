"""The deliberate bugs that the tests of the rules of tiers must find."""

import inspect

import pytest

from penstock.backup.create.prune_job import PruneJob
from penstock.backup.errors import BackupError
from penstock.backup.formats import tier_format
from penstock.backup.locations.index_tree import IndexReader
from penstock.backup.locations.repository import BackupRepository
from penstock.backup.plans import backup_plan
from penstock.backup.tiers.inspection import TierInspection
from penstock.backup.tiers.segment_writer import SegmentWriter
from penstock.backup.tiers.tier_job import TierWriter
from penstock.backup.tiers.tier_location import TierLocation
from penstock.node.partitions import Partition
from penstock.node.partitions.tier import manager, partition_tier
from penstock.node.partitions.tier.cache import TierCache, _Pool
from penstock.node.partitions.tier.partition_tier import PartitionTier
from penstock.raft.metadata import apply_tiers
from tests.backup.tiered_partitions import test_rules
from tests.mutation import mutant_of

pytestmark = pytest.mark.long

# The rule, where the function is, its name, and what its module says rightly and wrongly.
MUTANTS = {
    "local retention passes the tier": (93, PartitionTier, "saved_end", "return index.end if", "return 1 << 62 if"),
    "local retention ignores epochs": (
        93,
        PartitionTier,
        "saved_end",
        " and self.log_has(index.end, index.end_epoch)",
        "",
    ),
    "local retention ignores failures": (93, PartitionTier, "saved_end", "self.failure is not None or ", ""),
    "local retention ignores missing segments": (93, PartitionTier, "saved_end", " or self.lacks_segments", ""),
    "clients hear the local start": (
        94,
        PartitionTier,
        "log_start",
        "min(pointer.start_offset, local_start) if",
        "local_start if",
    ),
    "searches ignore the tier": (
        94,
        Partition,
        "_find_in_tier",
        "if self.tier is None:\n            return None",
        "return None",
    ),
    "segments are not read back": (
        95,
        SegmentWriter,
        "write_checked",
        "await self._repository.read(path)\n        except",
        "pass\n        except",
    ),
    "an index may begin late": (95, manager, "_misfit", "index.start > start or ", ""),
    "an index may have other records": (
        95,
        manager,
        "_misfit",
        "index.common_end(tier.epoch_end) < index.end",
        "False",
    ),
    "a tier may become shorter": (96, manager, "_misfit", "max(index.end, start) < pointer.end_offset", "False"),
    "any sequence may be replaced": (
        96,
        manager.TierManager,
        "_stale_part",
        "pointer.sequence != request.former_sequence",
        "False",
    ),
    "a former leader changes a tier": (
        96,
        apply_tiers,
        "_stale_part",
        " or info.leader_epoch != change.leader_epoch",
        "",
    ),
    "former settings change a tier": (96, apply_tiers, "_stale_part", "!= change.config_epoch", "< 0"),
    "any pointer may be replaced": (96, apply_tiers, "_stale_part", 'else "tier has"', 'else ""'),
    "segments have no sequence": (97, TierLocation, "open", "self._repository, sequence + 1,", "self._repository, 1,"),
    "two writers share names": (
        97,
        SegmentWriter,
        "flush",
        "[self._repository.nonce, *",
        "[bytes(8), *",
    ),
    "retention counts uncommitted bytes": (
        94,
        manager.TierManager,
        "_apply_retention",
        "state.log_end_offset <= partition.high_watermark and ",
        "",
    ),
    "blocks evict their tables": (99, TierCache, "get", "if part.is_directory else", "if False else"),
    "a trim leaves the pointer": (
        98,
        Partition,
        "trim",
        "await self._dependencies.tiers.raise_start(self, start, timeout_s)",
        "pass",
    ),
    "a backup brings its own start": (
        98,
        manager.TierManager,
        "_start_of",
        "return pointer.start_offset\n",
        "return 0\n",
    ),
    "streams wait for the location": (99, PartitionTier, "read", "if request.reader is None else", "if True else"),
    "a reader has no window": (99, TierCache, "_evict_for", " and self._held[reader] < WINDOW", ""),
    "read-ahead keeps its memory": (99, TierCache, "get", "self._release_read_ahead(reader)", "False"),
    "the cache has no limit": (
        99,
        _Pool,
        "evict_for",
        "is None:\n                return False",
        "is None:\n                break",
    ),
    "tiers are pruned by age": (100, backup_plan, "pruning", " and parse_name(name) is None", ""),
    "a running backup is pruned": (100, backup_plan, "unneeded_in_tiers", "name.sequence <= cluster", "0 <= cluster"),
    "pruning ignores a restore": (100, backup_plan, "unneeded_in_tiers", "if cluster.is_attaching if", "if False if"),
    "blocks are not checked": (101, tier_format, "batches_of", "google_crc32c.value(data) != block.crc", "False"),
    "a missing segment is left out": (
        101,
        TierWriter,
        "_take_lost",
        "self._entries.append(entry)\n        self._m",
        "self._m",
    ),
    "a backup writes gaps unasked": (101, TierWriter, "_empty", "and not self._run.skips_missing:", "and False:"),
    "the tier is served to its end": (
        102,
        partition_tier,
        "agreed_end",
        "min(entry.end, epoch_end(entry.leader_epoch) or 0)",
        "entry.end",
    ),
    "forgotten epochs are another history": (102, PartitionTier, "epoch_end", "end_for_consumer(", "end_of("),
    "a later index is not looked for": (
        103,
        TierWriter,
        "_other_row",
        "await self._of_format_1()",
        "attached",
    ),
    "a substitute is trusted above the local start": (
        103,
        TierWriter,
        "_check",
        "if not is_trusted:",
        "if False:",
    ),
    "stored epochs are served": (104, PartitionTier, "_read", "batch.leader_epoch == found.leader_epoch and ", ""),
    "any cluster may write": (105, BackupRepository, "claim", "if not takes_over:", "if False:"),
    "a claim overwrites another": (
        105,
        BackupRepository,
        "claim",
        "self.store.create(NOTICE, notice)",
        "self.store.write(NOTICE, notice) is None",
    ),
    "an earlier catalog is attached": (112, apply_tiers, "_stale_part", "if is_attach and", "if False and"),
    "pruning passes a commit": (112, PruneJob, "_unneeded_in_tiers", "if tiers.state.catalog != catalog:", "if False:"),
    "an index has one copy": (113, IndexReader, "content", "read(spare_of(path))", "read(path)"),
    "a run reads nothing": (114, TierInspection, "verify_part", "for_each(part.segments,", "for_each((),"),
}


@pytest.mark.parametrize("name", MUTANTS)
async def test_the_tests_of_its_rule_find_a_mutant(name, tmp_path, monkeypatch):
    rule, owner, function, right, wrong = MUTANTS[name]
    if inspect.isclass(owner):
        monkeypatch.setattr(owner, function, getattr(mutant_of(owner, right, wrong), function))
    else:  # others may have imported the function by its name
        original = getattr(owner, function)
        monkeypatch.setattr(original, "__code__", mutant_of(original, right, wrong).__code__)
    for test_name, test in vars(test_rules).items():
        if test_name.startswith(f"test_rule_{rule}_"):
            (tmp_path / test_name).mkdir()
            try:
                await test(tmp_path / test_name)
            except AssertionError, BackupError, FileNotFoundError, pytest.fail.Exception:
                return
    pytest.fail(f"all tests of rule {rule} pass")
