"""Checks the nodes' views of the metadata: one leader per epoch, no divergence, and no version that goes back."""

from collections.abc import Iterable, Iterator
from typing import ClassVar

from penstock.chaos.checker.facts import Facts
from penstock.chaos.checker.metadata import Disagreement, View
from penstock.chaos.checker.verdict import Anomaly, Operation


class ElectionSafety:
    """Two nodes lead one partition in one leader epoch, or the leader epoch of a partition goes back.

    The first is checked over all views of all nodes, by topic id. The second is checked over successive views of one
    node that do not overlap, if the later one has no lower metadata version. Raft's Election Safety; KIP-101.
    """

    kind: ClassVar[str] = "election-safety"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return _anomalies(self.kind, facts.metadata.two_leaders + facts.metadata.epochs_back)


class MetadataDivergence:
    """Two views have the same metadata version but different hashes (Raft's State Machine Safety)."""

    kind: ClassVar[str] = "metadata-divergence"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        return _anomalies(self.kind, facts.metadata.diverged)


class MetadataBack:
    """A node's metadata version went back between two views that do not overlap, although it was not restarted.

    A restarted node begins with its journal, which may be older than what it knew before. It may have been restarted if
    a fault that affects it was active at some time between the two views.
    """

    kind: ClassVar[str] = "metadata-back"

    def find(self, facts: Facts) -> Iterator[Anomaly]:
        """See Check."""
        for conflict in facts.metadata.versions_back:
            node_faults = (fault for fault in facts.course.faults.result() if conflict.later.node in fault.nodes)
            if not any(
                fault.inject <= conflict.later.ended and fault.healed >= conflict.former.began for fault in node_faults
            ):
                yield from _anomalies(self.kind, [conflict])


def _anomalies(kind: str, disagreements: Iterable[Disagreement]) -> Iterator[Anomaly]:
    for conflict in disagreements:
        yield Anomaly(
            kind,
            conflict.what,
            conflict.topic,
            conflict.partition,
            (_operation(conflict.former), _operation(conflict.later)),
        )


def _operation(view: View) -> Operation:
    return Operation(f"line {view.line}: view", view.began, view.ended)
