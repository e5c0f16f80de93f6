"""The table of the mirror's benchmark. Its measurements need Kafka: `python -m benchmarks.mirror --quick` runs them."""

import pytest

from benchmarks.mirrors.mirror import copy_table
from benchmarks.mirrors.mirror_sites import KAFKA, MIRROR_MAKER, PENSTOCK, RESTORE, Copy

pytestmark = pytest.mark.nightly


def test_the_aims_are_judged_by_the_ratios_within_rounds():
    speeds = {RESTORE: (100, 10, 50), KAFKA: (80, 8, 20), PENSTOCK: (60, 6, 50), MIRROR_MAKER: (70, 7, 10)}
    lines = list(copy_table({way: [Copy(one, 1, {"copier": 2}, 0) for one in each] for way, each in speeds.items()}))
    assert " ".join(lines[2].split()) == "from Kafka 20.0 1.0 0.80 (0.40 to 0.80) 1.14 (1.14 to 2.00) copier 2.0"
    assert lines[-2:] == [
        "aims from Kafka: 0.7 of the restore met, faster than MirrorMaker 2 met",
        "aims from Penstock: 0.7 of the restore MISSED, faster than MirrorMaker 2 MISSED",
    ]
