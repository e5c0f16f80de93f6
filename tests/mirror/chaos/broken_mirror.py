"""`penstock` with deliberate bugs in its mirror. The arguments are their names, `--`, and those of the program."""

import itertools
import sys

from penstock import cli
from penstock.client.consumer import stored_stream
from penstock.mirror import groups, partition
from penstock.v1 import common_pb2


def reads_uncommitted():
    stored_stream.ISOLATION_READ_COMMITTED = common_pb2.ISOLATION_READ_UNCOMMITTED


def drops_batches():
    """The first batch of every third answer with several is taken for a gap."""
    runs_of, answers = partition.runs_of, itertools.count()
    partition.runs_of = lambda batches, offset: runs_of(
        batches[1:] if len(batches) > 1 and next(answers) % 3 == 0 else batches, offset
    )


def moves_groups_ahead():
    clamped = groups._clamped
    groups._clamped = lambda where, committed, copy: clamped(
        where, committed._replace(offset=committed.offset + 5), copy
    )


BUGS = {
    "reads-uncommitted": (reads_uncommitted, "uncommitted-record"),
    "drops-batches": (drops_batches, "lost-record"),
    "moves-groups-ahead": (moves_groups_ahead, "group-skips"),
}
"""How each is built in, and the anomaly that it causes in a move."""


def main():
    split = sys.argv.index("--")
    for name in sys.argv[1:split]:
        BUGS[name][0]()
    del sys.argv[1 : split + 1]
    cli.main()
