"""`penstock mirror check`: compares partitions of a source with their copies, while both go on changing."""

from penstock.mirror.check.job import check_partitions
from penstock.mirror.check.pairs import PartitionPair, pairs_of
from penstock.mirror.check.results import CheckVerdict, PartitionCheck, RecordDifference

__all__ = ["CheckVerdict", "PartitionCheck", "PartitionPair", "RecordDifference", "check_partitions", "pairs_of"]
