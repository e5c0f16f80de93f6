"""Deliberate bugs that a run must find. As a program, this is `penstock` or `penstockd` with the one named first."""

import sys
from collections.abc import Callable
from typing import NamedTuple


def _offsets_before_outputs() -> None:
    from penstock.mirror.ends import OutputBarrier  # noqa: PLC0415  not in a node

    OutputBarrier._lacking = lambda *_: ()


def _lag_ends_at_a_transaction() -> None:
    from penstock.mirror.lag import MirrorLagTracker  # noqa: PLC0415  not in a node
    from penstock.mirror.partition import PartitionMirrorCore  # noqa: PLC0415  not in a node

    on_inspected = PartitionMirrorCore.on_inspected

    def broken(core, read, asked_ms):
        on_inspected(core, read, asked_ms)
        if read.bounds is not None and core._lag is not None and core.end >= read.bounds.stable_end:
            core._lag = MirrorLagTracker(asked_ms, has_caught_up=True, doubt_ms=0)

    PartitionMirrorCore.on_inspected = broken


def _ids_from_zero() -> None:
    from penstock.node.parts import records  # noqa: PLC0415  not in a command

    records.producer_id_base = lambda _: 0


class Bug(NamedTuple):
    """A bug."""

    build_in: Callable[[], None]
    fails: str
    """The end of the name of a result."""
    is_of_nodes: bool = False


BUGS = {
    "offsets-before-outputs": Bug(_offsets_before_outputs, "has-each-output"),
    "lag-ends-at-a-transaction": Bug(_lag_ends_at_a_transaction, "status.is-true"),
    "ids-from-zero": Bug(_ids_from_zero, "is-there-or-reported", is_of_nodes=True),
}

if __name__ == "__main__":
    bug = BUGS[sys.argv.pop(1)]
    bug.build_in()
    if bug.is_of_nodes:
        from penstock.node.main import main
    else:
        from penstock.cli import main
    main()
