"""Puts the health of the cluster together, from the metadata and from what the nodes know of themselves."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass

from penstock.node.process.clock import monotonic_ms
from penstock.node.services.health import problems, warnings
from penstock.node.services.health_onsets import Onsets
from penstock.node.services.node_conditions import NodeConditions
from penstock.node.services.restore_activity import activity
from penstock.node.services.unfinished import unfinished
from penstock.protocol.health_advice import Advice, advice_for_all
from penstock.protocol.health_lines import health_lines
from penstock.raft.metadata.view import View
from penstock.v1 import cluster_service_pb2 as pb

LOOK_MS = 1_000
"""How often the metadata is looked at for problems that have begun."""

Finder = Callable[[], Awaitable[list[pb.HealthProblem]]]


@dataclass(frozen=True, slots=True)
class HealthDependencies:
    """Who knows what is wrong."""

    node_id: int
    view: View
    controller: Callable[[], int | None]
    conditions: NodeConditions
    other_problems: Finder
    other_warnings: Finder


class ClusterHealth:
    """Must not be used before the node's metadata has been current once."""

    def __init__(self, dependencies: HealthDependencies) -> None:
        self._parts = dependencies
        self._onsets = Onsets()
        self._due_ms = 0

    def tick(self, now_ms: int) -> None:
        """Note the problems that have begun."""
        if now_ms >= self._due_ms:
            self._due_ms = now_ms + LOOK_MS
            self._onsets.observe(self._parts.view.image, self._parts.controller(), now_ms)

    async def report(self) -> pb.GetHealthResponse:
        """Ask the other nodes, and return everything."""
        parts = self._parts
        of_nodes, more, warned = await asyncio.gather(
            parts.conditions.of_all(), parts.other_problems(), parts.other_warnings()
        )
        report = self._of_metadata()
        for warning in report.warnings:
            if warning.reason == "RESTORE_UNFINISHED":
                warning.message += f"; {activity(warning, of_nodes.restores, len(parts.conditions.asked()))}"
        report.problems.extend([*of_nodes.problems, *more])
        report.warnings.extend([*of_nodes.warnings, *warned])
        report.healthy = not report.problems
        report.lines.extend([*_lines(report.problems, is_warning=False), *_lines(report.warnings, is_warning=True)])
        return report

    def counted_here(self, *, is_serving: bool) -> list[pb.HealthProblem]:
        """Return this node's conditions, and if it is the controller, the problems of the metadata."""
        own = self._parts.conditions.own()
        found = [*own.problems, *own.warnings]
        if is_serving and self._parts.controller() == self._parts.node_id:
            report = self._of_metadata()
            found += [*report.problems, *report.warnings]
        return found

    def _of_metadata(self) -> pb.GetHealthResponse:
        image, controller, now_ms = self._parts.view.image, self._parts.controller(), monotonic_ms()
        self._onsets.observe(image, controller, now_ms)
        found, warned = problems(image, controller), [*warnings(image), *unfinished(image)]
        self._onsets.date([*found, *warned], now_ms)
        return pb.GetHealthResponse(problems=found, warnings=warned, metadata_version=image.version)


def _lines(found: Iterable[pb.HealthProblem], *, is_warning: bool) -> Iterator[pb.HealthLine]:
    for line in health_lines(found):
        oldest = max(line.problems, key=lambda problem: problem.age_ms)
        advice = advice_for_all(line.problems) or Advice("", "")
        yield pb.HealthLine(
            reason=line.reason,
            message=line.text,
            is_warning=is_warning,
            age_ms=oldest.age_ms if oldest.HasField("age_ms") else None,
            is_older=oldest.is_older,
            effect=advice.effect,
            remedy=advice.remedy,
        )
