"""Builds the GetHealth report, from the metadata and from each node's conditions: its own problems and warnings."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Container, Iterable, Iterator
from dataclasses import dataclass
from typing import Any

import grpc

from penstock.internal.v1 import conditions_pb2, conditions_pb2_grpc
from penstock.node.cluster.links.table import LinkTable
from penstock.node.cluster.vitals.shell import ActiveHealthCondition
from penstock.node.guard.access.token_uses import UsedToken
from penstock.node.process.clock import monotonic_ms
from penstock.node.process.counters import NodeCounters
from penstock.node.services.health.access_health import AccessHealthMonitor
from penstock.node.services.health.backup_health import BackupServiceMonitor
from penstock.node.services.health.flapping import FlappingDetector
from penstock.node.services.health.links import link_problems, with_links
from penstock.node.services.health.location_health import LocationHealthMonitor
from penstock.node.services.health.problem_log import LastingProblemLog
from penstock.node.services.health.problems import HealthProblemAgeTracker, problems, unfinished, warnings
from penstock.node.services.health.restore_activity import RestoreActivityTracker, activity
from penstock.node.services.health.wording import node_problem
from penstock.protocol.health_advice import Advice, advice_for_all
from penstock.protocol.health_lines import health_lines
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.view import MetadataCache
from penstock.v1 import cluster_service_pb2 as pb
from penstock.v1.backup_service_pb2 import BackupReport, TierLocationState

CONDITIONS_TIMEOUT_S = 4.0
"""The timeout for asking a node. A node that is silent for this long has been fenced, not just busy."""
RECENT_MS = 10 * 60 * 1000
LOOK_MS = 1_000
"""How often the metadata is looked at for problems that have begun."""
ACCESS_MS = 10_000
"""How often the controller asks the other nodes about their access control, for its metrics and its log."""


type Context = grpc.aio.ServicerContext[Any, Any]


class NodeConditionsService(conditions_pb2_grpc.ConditionsServiceServicer):
    """The service by which nodes ask each other about their own health. `channel_to` opens a node's peer listener."""

    def __init__(  # noqa: PLR0913  the sources of its answer
        self,
        node_id: int,
        view: MetadataCache,
        present: Callable[[int], list[ActiveHealthCondition]],
        channel_to: Callable[[int], Awaitable[grpc.aio.Channel | None]],
        progress: Callable[[], conditions_pb2.ListConditionsResponse] = conditions_pb2.ListConditionsResponse,
        counters: NodeCounters | None = None,
        *,
        access: Callable[[], conditions_pb2.AccessReport] | None = None,
    ) -> None:
        self._node_id = node_id
        self._view = view
        self._present = present
        self.progress = progress
        """Returns the stalls that this node has found (see the module `progress`)."""
        self._counters = counters or NodeCounters()
        self._channel_to = channel_to
        self._access = access
        self.restores = RestoreActivityTracker(monotonic_ms())
        """Tracks when each restore last sent records to this node. `sights` reports that."""

    async def ListConditions(  # noqa: N802
        self, request: conditions_pb2.ListConditionsRequest, context: Context
    ) -> conditions_pb2.ListConditionsResponse:
        """Return this node's conditions, and the state of its access control."""
        del request, context
        response = self.own()
        if self._access is not None:
            response.access.append(self._access())
        return response

    def own(self) -> conditions_pb2.ListConditionsResponse:
        """Return this node's conditions."""
        response, now_ms = conditions_pb2.ListConditionsResponse(), monotonic_ms()
        for condition, since_ms in self._present(now_ms):
            about = {"node_id": str(self._node_id), "file": condition.file, "limit": condition.limit}
            names = {key: name for key, name in (*about.items(), ("queue", condition.queue), *condition.about) if name}
            section = response.problems if condition.is_problem else response.warnings
            added = section.add(reason=condition.reason, message=condition.message, age_ms=now_ms - since_ms)
            added.metadata.update(names)
            added.details.update(condition.details)
        response.MergeFrom(self.progress())
        response.warnings.extend(failed_coordinators(self._node_id, self._counters, now_ms))
        response.restores.extend(self.restores.sights(self._view.image, now_ms))
        return response

    async def of_all(self, without: Container[int] = ()) -> conditions_pb2.ListConditionsResponse:
        """Return the conditions of all nodes that are not fenced. A node that does not answer is a problem."""
        merged = conditions_pb2.ListConditionsResponse()
        for answer in await asyncio.gather(*(self._ask(one) for one in self.asked() if one not in without)):
            merged.MergeFrom(answer)
        return merged

    def asked(self) -> list[int]:
        """Return the nodes that `of_all` asks."""
        return sorted({node.node_id for node in self._view.image.nodes.values() if not node.fenced} | {self._node_id})

    async def _ask(self, node_id: int) -> conditions_pb2.ListConditionsResponse:
        if node_id == self._node_id:
            return self.own()
        with contextlib.suppress(grpc.aio.AioRpcError):
            channel = await self._channel_to(node_id)
            if channel is not None:
                request = conditions_pb2.ListConditionsRequest()
                return await conditions_pb2_grpc.ConditionsServiceStub(channel).ListConditions(
                    request, timeout=CONDITIONS_TIMEOUT_S
                )
        node = self._view.image.nodes.get(node_id)
        if node is None or node.fenced:  # fenced or removed since the call; reported elsewhere
            return conditions_pb2.ListConditionsResponse()
        return conditions_pb2.ListConditionsResponse(problems=[silent(node_id, self._node_id)])


def silent(node_id: int, asked_by: int) -> pb.HealthProblem:
    """Return the problem for a node that does not answer: a node in an unknown state does not count as healthy."""
    return node_problem("BROKER_SILENT", node_id, asked_by=asked_by)


def failed_coordinators(node_id: int, counters: NodeCounters, now_ms: int) -> Iterator[pb.HealthProblem]:
    """Yield a warning for each coordinator that a bug has ended recently. Another one takes over each time."""
    for (topic, partition), times_ms in sorted(counters.faults.items()):
        if count := sum(at_ms > now_ms - RECENT_MS for at_ms in times_ms):
            coordinated, times = f"partition {partition} of {topic!r}", "once" if count == 1 else f"{count} times"
            warning = node_problem("COORDINATOR_FAILED", node_id, coordinated=coordinated, times=times)
            warning.metadata.update(topic=topic, partition=str(partition))
            yield warning


type Finder = Callable[[], Awaitable[list[pb.HealthProblem]]]
"""A function that collects problems, such as stuck transactions, from the whole cluster."""


@dataclass(frozen=True, slots=True)
class ClusterHealthSources:
    """The sources of the problems and warnings in a report."""

    node_id: int
    view: MetadataCache
    controller: Callable[[], int | None]
    conditions: NodeConditionsService
    other_problems: Finder
    links: LinkTable
    """Which nodes can connect to each other."""
    tier_unsaved_ms: int
    """How long backups may fail before that is a problem."""
    tier_location: str
    trusted_ms: Callable[[], int | None]
    """Returns the wall time, or None while the clock is not trusted."""
    access: AccessHealthMonitor
    judges_mirror_logins: Callable[[], bool]
    """Whether this node reports on mirrors, and so must know their logins at other nodes."""


class ClusterHealthReporter:
    """The builder of health reports. Reports only after the node's metadata has been current once."""

    def __init__(self, dependencies: ClusterHealthSources) -> None:
        self._parts = dependencies
        self._problem_ages = HealthProblemAgeTracker()
        self._flapping = FlappingDetector()  # finds what fails and recovers again and again
        self._lasting = LastingProblemLog()
        self._location = LocationHealthMonitor(dependencies.tier_unsaved_ms)
        self._backups = BackupServiceMonitor(
            dependencies.tier_location, dependencies.trusted_ms, dependencies.access.logins
        )
        self._due_ms = self._access_due_ms = 0
        self._of_access: list[pb.HealthProblem] = []
        """For the log: the warnings about access control when the nodes were last asked."""

    def tick(self, now_ms: int, *, has_served: bool) -> None:
        """Note the problems that have begun, and log those that last. `has_served`: the metadata was current once."""
        if now_ms < self._due_ms:
            return
        self._due_ms, parts = now_ms + LOOK_MS, self._parts
        location = pb.GetHealthResponse()
        if has_served:
            location = self._of_locations(parts.view.image, now_ms)
            self._problem_ages.observe(parts.view.image, parts.controller(), now_ms)
            self._flapping.observe(parts.view.image, now_ms)
        stalls = parts.conditions.progress()
        flapping = [*self._flapping.problems(now_ms), *self._flapping.warnings(now_ms)]
        self._problem_ages.date(self._problem_ages.summary, now_ms)
        shared = self._with_links(self._problem_ages.summary)
        found = [*shared, *flapping, *stalls.problems, *stalls.warnings]
        if self._is_controller():
            found += [*location.problems, *location.warnings, *self._of_access]
        self._lasting.observe(found, now_ms)

    def is_access_due(self, now_ms: int) -> bool:
        """Return True once in ACCESS_MS on the nodes that need it. The caller then runs `ask_for_access`."""
        if now_ms < self._access_due_ms or not (self._is_controller() or self._parts.judges_mirror_logins()):
            return False
        self._access_due_ms = now_ms + ACCESS_MS
        return True

    async def ask_for_access(self) -> None:
        """Learn which nodes require a login, and which tokens and logins of services they have seen."""
        parts = self._parts
        of_others = await parts.conditions.of_all(without={parts.node_id})
        parts.access.hear(of_others.access, parts.view.image)
        self._of_access = parts.access.warnings(parts.view.image)

    async def report(self) -> pb.GetHealthResponse:
        """Ask the other nodes, and return everything."""
        parts = self._parts
        cut_off = {link.callee for link in parts.links.broken(monotonic_ms()) if link.caller == parts.node_id}
        of_nodes, stuck_transactions = await asyncio.gather(parts.conditions.of_all(cut_off), parts.other_problems())
        parts.access.hear(of_nodes.access, parts.view.image)
        report = self._of_metadata()
        for warning in report.warnings:
            if warning.reason == "RESTORE_UNFINISHED":
                warning.message += f"; {activity(warning, of_nodes.restores, len(parts.conditions.asked()))}"
        # The nodes report stuck transactions too, but with fewer details.
        node_problems = (one for one in of_nodes.problems if one.reason != "TRANSACTION_STUCK")
        report.problems.extend([*node_problems, *stuck_transactions])
        report.warnings.extend(of_nodes.warnings)
        report.healthy = not report.problems
        report.lines.extend([*_lines(report.problems, is_warning=False), *_lines(report.warnings, is_warning=True)])
        return report

    def counted_here(self, *, is_serving: bool) -> list[pb.HealthProblem]:
        """For metrics: return this node's conditions and broken links; on the controller also the metadata's."""
        own = self._parts.conditions.own()
        conditions = [*own.problems, *own.warnings]
        if is_serving and self._is_controller():
            report = self._of_metadata()
            return [*conditions, *report.problems, *report.warnings]
        return conditions + self._of_links()

    def location_here(self, *, is_serving: bool) -> TierLocationState | None:
        """For metrics: return the state of the tiers' location on the controller, if a backup has left one."""
        state = self._parts.view.image.tier_location
        return state if is_serving and self._is_controller() and state.ByteSize() else None

    def backups_here(self, *, is_serving: bool) -> list[BackupReport]:
        """For metrics: return the reports of all locations of backups, on the controller."""
        return [*self._parts.view.image.backup_reports.values()] if is_serving and self._is_controller() else []

    def tokens_here(self, *, is_serving: bool) -> list[UsedToken]:
        """For metrics: return the tokens in use that end first, on the controller."""
        return self._parts.access.tokens(self._parts.view.image) if is_serving and self._is_controller() else []

    def _is_controller(self) -> bool:
        return self._parts.controller() == self._parts.node_id

    def _of_links(self) -> list[pb.HealthProblem]:
        return list(link_problems(self._parts.links, self._parts.view.image, monotonic_ms()))

    def _with_links(self, of_metadata: Iterable[pb.HealthProblem]) -> Iterator[pb.HealthProblem]:
        return with_links(of_metadata, self._of_links(), self._parts.links.silences_ms(monotonic_ms()))

    def _of_metadata(self) -> pb.GetHealthResponse:
        image, controller, now_ms = self._parts.view.image, self._parts.controller(), monotonic_ms()
        self._problem_ages.observe(image, controller, now_ms)
        all_problems, all_warnings = problems(image, controller), [*warnings(image), *unfinished(image)]
        self._problem_ages.date([*all_problems, *all_warnings], now_ms)
        all_problems = [*self._with_links(all_problems), *self._flapping.problems(now_ms)]
        all_warnings += [*self._flapping.warnings(now_ms), *self._parts.access.warnings(image)]
        report = pb.GetHealthResponse(problems=all_problems, warnings=all_warnings, metadata_version=image.version)
        report.MergeFrom(self._of_locations(image, now_ms))
        return report

    def _of_locations(self, image: MetadataImage, now_ms: int) -> pb.GetHealthResponse:
        health = self._location.observe(image, now_ms)
        health.warnings.extend(self._backups.observe(image, now_ms))
        return health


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
