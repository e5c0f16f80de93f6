"""Puts the health of the cluster together, from the metadata and from what the nodes know of themselves."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, TypeAlias

import grpc

from penstock.internal.v1 import conditions_pb2, conditions_pb2_grpc, faults_pb2, faults_pb2_grpc
from penstock.node.cluster.vitals.shell import ActiveHealthCondition
from penstock.node.process.clock import monotonic_ms
from penstock.node.process.counters import NodeCounters
from penstock.node.services.health.problems import HealthProblemAgeTracker, problems, unfinished, warnings
from penstock.node.services.health.restore_activity import RestoreActivityTracker, activity
from penstock.protocol.health_advice import Advice, advice_for_all
from penstock.protocol.health_lines import health_lines
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import cluster_service_pb2 as pb

CONDITIONS_TIMEOUT_S = 2.0
RECENT_MS = 10 * 60 * 1000
FAULTS_TIMEOUT_S = 1.0
"""A node that does not answer is left out: it is a problem of its own."""
LOOK_MS = 1_000
"""How often the metadata is looked at for problems that have begun."""


Context: TypeAlias = grpc.aio.ServicerContext[Any, Any]


class NodeConditionsService(conditions_pb2_grpc.ConditionsServiceServicer):
    """The service by which nodes ask each other about their own health. `channel_to` opens a node's peer listener."""

    def __init__(
        self,
        node_id: int,
        view: MetadataCache,
        present: Callable[[int], list[ActiveHealthCondition]],
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]],
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._present = present
        self._channel_to = channel_to
        self.restores = RestoreActivityTracker(monotonic_ms())
        """Is told of the requests of restores."""

    async def ListConditions(  # noqa: N802
        self, request: conditions_pb2.ListConditionsRequest, context: Context
    ) -> conditions_pb2.ListConditionsResponse:
        """Return this node's conditions."""
        del request, context
        return self.own()

    def own(self) -> conditions_pb2.ListConditionsResponse:
        """Return this node's conditions."""
        answer, now_ms = conditions_pb2.ListConditionsResponse(), monotonic_ms()
        for condition, since_ms in self._present(now_ms):
            about = {"node_id": str(self._node_id), "file": condition.file, "limit": condition.limit}
            names = {key: name for key, name in (*about.items(), ("queue", condition.queue), *condition.about) if name}
            found = answer.problems if condition.is_problem else answer.warnings
            found.add(reason=condition.reason, message=condition.message, metadata=names, age_ms=now_ms - since_ms)
        answer.restores.extend(self.restores.sights(self._view.image, now_ms))
        return answer

    async def of_all(self) -> conditions_pb2.ListConditionsResponse:
        """Return the conditions of all nodes that are not fenced. One that does not tell them gets a warning."""
        found = conditions_pb2.ListConditionsResponse()
        for answer in await asyncio.gather(*map(self._ask, self.asked())):
            found.MergeFrom(answer)
        return found

    def asked(self) -> list[int]:
        """Return the nodes that `of_all` asks."""
        return sorted({node.node_id for node in self._view.image.nodes.values() if not node.fenced} | {self._node_id})

    async def _ask(self, node_id: int) -> conditions_pb2.ListConditionsResponse:
        if node_id == self._node_id:
            return self.own()
        try:
            channel = await self._channel_to(node_id)
            if channel is not None:
                asked = conditions_pb2.ListConditionsRequest()
                return await conditions_pb2_grpc.ConditionsServiceStub(channel).ListConditions(
                    asked, timeout=CONDITIONS_TIMEOUT_S
                )
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:  # an older version, which has a warning of its own
                return conditions_pb2.ListConditionsResponse()
        node = self._view.image.nodes.get(node_id)
        if node is None or node.fenced:  # meanwhile: that is a problem of its own
            return conditions_pb2.ListConditionsResponse()
        return conditions_pb2.ListConditionsResponse(warnings=[silent(node_id, self._node_id)])


def silent(node_id: int, asked_by: int) -> pb.HealthProblem:
    """Return the warning of a node that does not tell its conditions."""
    text = (
        f"broker {node_id} does not answer broker {asked_by}, "
        "so nothing is known of its disk, load, clock and certificates"
    )
    return pb.HealthProblem(reason="BROKER_SILENT", message=text, metadata={"node_id": str(node_id)})


class CoordinatorFaultsService(faults_pb2_grpc.FaultsServiceServicer):
    """The service by which nodes ask each other which coordinators have failed of late because of a bug.

    Each time another coordinator takes over within seconds, so this is a warning. But one that fails again and again
    serves nobody, and only its node knows that. `channel_to` opens a node's peer listener.
    """

    def __init__(
        self,
        node_id: int,
        view: MetadataCache,
        counters: NodeCounters,
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]],
        clock: Callable[[], int] = monotonic_ms,
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._counters = counters
        self._channel_to = channel_to
        self._clock = clock

    async def ListCoordinatorFaults(  # noqa: N802
        self,
        request: faults_pb2.ListCoordinatorFaultsRequest,
        context: Context,
    ) -> faults_pb2.ListCoordinatorFaultsResponse:
        """Return this node's faults."""
        del request, context
        return faults_pb2.ListCoordinatorFaultsResponse(faults=self._own())

    async def warnings(self) -> list[pb.HealthProblem]:
        """Return a warning for each coordinator that has failed on a node."""
        others = [node.node_id for node in self._view.image.nodes.values() if not node.fenced]
        asked = sorted(node_id for node_id in others if node_id != self._node_id)
        answers = await asyncio.gather(*(self._ask(node_id) for node_id in asked))
        found = {self._node_id: self._own(), **dict(zip(asked, answers, strict=True))}
        return [_fault_warning(node_id, fault) for node_id, faults in sorted(found.items()) for fault in faults]

    def _own(self) -> list[faults_pb2.CoordinatorFaults]:
        since_ms = self._clock() - RECENT_MS
        recent = {place: sum(at > since_ms for at in times) for place, times in self._counters.faults.items()}
        return [
            faults_pb2.CoordinatorFaults(topic=topic, partition=partition, count=count)
            for (topic, partition), count in sorted(recent.items())
            if count
        ]

    async def _ask(self, node_id: int) -> Iterable[faults_pb2.CoordinatorFaults]:
        channel = await self._channel_to(node_id)
        if channel is None:
            return ()
        try:
            asked = faults_pb2.ListCoordinatorFaultsRequest()
            return (
                await faults_pb2_grpc.FaultsServiceStub(channel).ListCoordinatorFaults(asked, timeout=FAULTS_TIMEOUT_S)
            ).faults
        except grpc.aio.AioRpcError:
            return ()


def _fault_warning(node_id: int, fault: faults_pb2.CoordinatorFaults) -> pb.HealthProblem:
    times = "once" if fault.count == 1 else f"{fault.count} times"
    message = (
        f"the coordinator of partition {fault.partition} of {fault.topic!r} has failed {times} on broker {node_id} "
        "in the last 10 minutes, because of an unexpected error"
    )
    names = {"node_id": str(node_id), "topic": fault.topic, "partition": str(fault.partition)}
    return pb.HealthProblem(reason="COORDINATOR_FAILED", message=message, metadata=names)


Finder = Callable[[], Awaitable[list[pb.HealthProblem]]]


@dataclass(frozen=True, slots=True)
class ClusterHealthSources:
    """The sources of the problems and warnings in a report."""

    node_id: int
    view: MetadataCache
    controller: Callable[[], int | None]
    conditions: NodeConditionsService
    other_problems: Finder
    other_warnings: Finder


class ClusterHealthReporter:
    """The builder of health reports. Must not be used before the node's metadata has been current once."""

    def __init__(self, dependencies: ClusterHealthSources) -> None:
        self._parts = dependencies
        self._onsets = HealthProblemAgeTracker()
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
