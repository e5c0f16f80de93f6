"""The controller's answers to requests about nodes, partitions and groups; `topic_requests` has those about topics."""

import logging
from collections.abc import Callable

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.controller.group_changes import commands_for, too_large
from penstock.node.cluster.controller.leaders import preferred_election, resignation
from penstock.node.cluster.controller.reassignments import reassignment
from penstock.node.cluster.controller.registrations import OvertakenError, registration_command
from penstock.node.cluster.controller.retirement import check_retired, retirement, voter_change
from penstock.node.cluster.controller.topic_requests import ATTEMPTS, TopicRequests, raise_refusal
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.core import MAX_COMMAND_BYTES
from penstock.raft.metadata.command import (
    ACCESS_LEVEL,
    GROUP_LEVEL,
    REASSIGNMENT_LEVEL,
    REMOVAL_LEVEL,
    SCHEMA_LEVEL,
    SUPPORTED_LEVEL,
    VOTERS_LEVEL,
)
from penstock.raft.metadata.image import MetadataImage

_log = logging.getLogger(__name__)

MAX_CHANGES = 10_000
"""Partition changes in one request."""
MAX_GROUP_CHANGES = 10_000
"""Group changes in one request."""
MAX_PRODUCER_IDS = 100_000
"""Producer ids in one block."""


class Controller(TopicRequests):
    """The controller with all its requests: `service.ControllerCalls`."""

    # ---- nodes

    async def register(self, request: pb.RegisterRequest, timeout_s: float) -> pb.RegisterResponse:
        """Give a node its node_epoch. A request that is late has no effect, and is told the present registration."""
        registration = request.registration
        self.active_core().former_starts.note(registration)

        def plan(image: MetadataImage) -> metadata.MetadataCommand:
            core = self.active_core()
            core.check_registration(image, registration, self.clock())
            return registration_command(image, request, self.raft.voters, core.former_starts)

        try:
            outcome = await self._submit_planned(plan, timeout_s)
        except OvertakenError as overtaken:
            return pb.RegisterResponse(present_node_epoch=overtaken.node_epoch)
        self.active_core().on_registered(outcome.image, registration.node_id, self.clock())
        self.wake()
        return pb.RegisterResponse(node_epoch=outcome.index, kept_places=outcome.result.kept_places)

    async def heartbeat(self, request: pb.HeartbeatRequest, timeout_s: float) -> pb.HeartbeatResponse:
        """Record that a node is alive."""
        del timeout_s
        core, image = self.active_core(), self.view.image
        answer = core.on_heartbeat(image, request, self.clock())
        if request.draining or core.has_store_changes(image):
            self.wake()
        return answer

    async def leave(self, request: pb.LeaveRequest, timeout_s: float) -> pb.LeaveResponse:
        """Fence a node that no longer serves, unless it has registered again since."""
        self.active_core()
        fence = metadata.FenceNode(node_id=request.node_id, node_epoch=request.node_epoch)
        outcome = await self.submit(metadata.MetadataCommand(fence_node=fence), timeout_s)
        if not outcome.result.refusal:
            _log.info("node %d has stopped in an orderly way", request.node_id)
        return pb.LeaveResponse()

    async def retire_node(self, request: pb.RetireNodeRequest, timeout_s: float) -> pb.RetireNodeResponse:
        """Take the leaderships of a node that is to leave, or forget one that has left. Raises INVALID_ARGUMENT."""
        self.active_core()
        if request.unregister:
            await self._reach_level(REMOVAL_LEVEL, timeout_s)
        command = await self._planned(lambda image: retirement(image, request), timeout_s)
        outcome = await self.submit(command, timeout_s)
        check_retired(outcome.result)
        return pb.RetireNodeResponse(metadata_version=outcome.index)

    async def change_voters(self, request: pb.ChangeVotersRequest, timeout_s: float) -> pb.ChangeVotersResponse:
        """Begin to make a node a voter, or an observer. It continues after the answer. Raises INVALID_ARGUMENT.

        The first one in a cluster raises the feature level. Raises UNSUPPORTED while a node is too old for that.
        """
        self.active_core()
        await self._reach_level(VOTERS_LEVEL, timeout_s)
        outcome = await self.submit(voter_change(request), timeout_s)
        check_retired(outcome.result)
        return pb.ChangeVotersResponse(metadata_version=outcome.index)

    async def report_unreachable(
        self, request: pb.ReportUnreachableRequest, timeout_s: float
    ) -> pb.ReportUnreachableResponse:
        """Probe a node. It is fenced if its address refuses connections."""
        del timeout_s
        self.active_core()
        self.probe(request.node_id)
        return pb.ReportUnreachableResponse()

    # ---- partitions, producers

    async def alter_partitions(
        self, request: pb.AlterPartitionsRequest, timeout_s: float
    ) -> pb.AlterPartitionsResponse:
        """Change ISRs and leaders on request of partition leaders. Each change has its own result."""
        self.active_core()
        if len(request.changes) + len(request.resignations) > MAX_CHANGES:
            counts = f"{len(request.changes)} changes and {len(request.resignations)} resignations"
            text = f"the request has {counts}, the limit is {MAX_CHANGES}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        response = pb.AlterPartitionsResponse()
        if request.changes:
            alter = metadata.AlterIsr(changes=request.changes)
            outcome = await self.submit(metadata.MetadataCommand(alter_isr=alter), timeout_s)
            raise_refusal(outcome)
            response.changes.extend(outcome.result.changes)
        if request.resignations:
            response.resignations.extend(await self._resign(request, timeout_s))
        response.metadata_version = self.view.image.version
        return response

    async def _resign(self, request: pb.AlterPartitionsRequest, timeout_s: float) -> list[metadata.ChangeResult]:
        return await self._elect(lambda image: [resignation(image, asked) for asked in request.resignations], timeout_s)

    async def elect_preferred_leaders(
        self, request: pb.ElectPreferredLeadersRequest, timeout_s: float
    ) -> pb.ElectPreferredLeadersResponse:
        """Make preferred leaders lead, if they are in sync. Each partition has its own result."""
        self.active_core()
        if len(request.partitions) > MAX_CHANGES:
            text = f"the request has {len(request.partitions)} partitions, the limit is {MAX_CHANGES}: split it"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        changes = await self._elect(
            lambda image: [preferred_election(image, asked) for asked in request.partitions], timeout_s
        )
        return pb.ElectPreferredLeadersResponse(changes=changes, metadata_version=self.view.image.version)

    async def _elect(
        self, plan: Callable[[MetadataImage], list[metadata.Election | metadata.ChangeResult]], timeout_s: float
    ) -> list[metadata.ChangeResult]:
        """Hold elections. Plan again what was overtaken."""
        results: list[metadata.ChangeResult] = []
        for _ in range(ATTEMPTS):
            planned = plan(self.view.image)
            elections = [plan for plan in planned if isinstance(plan, metadata.Election)]
            elect = metadata.ElectLeaders(elections=elections)
            outcome = await self.submit(metadata.MetadataCommand(elect_leaders=elect), timeout_s)
            raise_refusal(outcome)
            answers = iter(outcome.result.changes)
            results = [plan if isinstance(plan, metadata.ChangeResult) else next(answers) for plan in planned]
            if not any(result.refusal == metadata.REFUSAL_STALE for result in results):
                break
        return results

    async def reassign_partitions(
        self, request: pb.ReassignPartitionsRequest, timeout_s: float
    ) -> pb.ReassignPartitionsResponse:
        """Start, change or cancel reassignments. Each has its own result. They continue after the answer.

        The first one in a cluster raises the feature level. Raises UNSUPPORTED while a node is too old for that.
        """
        self.active_core()
        if len(request.targets) > MAX_CHANGES:
            text = f"the request has {len(request.targets)} reassignments, the limit is {MAX_CHANGES}: split it"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        await self._reach_level(REASSIGNMENT_LEVEL, timeout_s)
        waiting = list(range(len(request.targets)))
        results: dict[int, metadata.ChangeResult] = {}
        for _ in range(ATTEMPTS):
            planned = [reassignment(self.view.image, request.targets[place]) for place in waiting]
            command = metadata.ReassignPartitions(reassignments=planned)
            outcome = await self.submit(metadata.MetadataCommand(reassign_partitions=command), timeout_s)
            raise_refusal(outcome)
            results.update(zip(waiting, outcome.result.changes, strict=True))
            waiting = [place for place in waiting if results[place].refusal == metadata.REFUSAL_STALE]
            if not waiting:
                break
        changes = [results[place] for place in range(len(request.targets))]
        return pb.ReassignPartitionsResponse(changes=changes, metadata_version=self.view.image.version)

    async def require_level(self, request: pb.RequireLevelRequest, timeout_s: float) -> pb.RequireLevelResponse:
        """Raise the feature level on request of a node, which is about to write what needs it."""
        self.active_core()
        if request.feature_level > SUPPORTED_LEVEL:
            text = f"this controller supports feature level {SUPPORTED_LEVEL}, not {request.feature_level}: upgrade it"
            raise PenstockError(Reason.UNSUPPORTED, text)
        await self._reach_level(request.feature_level, timeout_s)
        return pb.RequireLevelResponse(metadata_version=self.view.image.version)

    async def allocate_producer_ids(
        self, request: pb.AllocateProducerIdsRequest, timeout_s: float
    ) -> pb.AllocateProducerIdsResponse:
        """Allocate a block of producer ids. No id is ever allocated twice."""
        self.active_core()
        if not 0 < request.count <= MAX_PRODUCER_IDS:
            text = (
                f"cannot allocate {request.count} producer ids at once; the count must be from 1 to {MAX_PRODUCER_IDS}"
            )
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        allocate = metadata.AllocateProducerIds(count=request.count)
        outcome = await self.submit(metadata.MetadataCommand(allocate_producer_ids=allocate), timeout_s)
        raise_refusal(outcome)
        return pb.AllocateProducerIdsResponse(first_producer_id=outcome.result.first_producer_id, count=request.count)

    # ---- groups

    async def alter_groups(self, request: pb.AlterGroupsRequest, timeout_s: float) -> pb.AlterGroupsResponse:
        """Change groups on request of their coordinators. Each change has its own result and is tried once.

        The first one in a cluster raises the feature level. Raises UNSUPPORTED while a node is too old for that.
        """
        self.active_core()
        if len(request.changes) > MAX_GROUP_CHANGES:
            text = f"the request has {len(request.changes)} changes of groups, the limit is {MAX_GROUP_CHANGES}"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        await self._reach_level(GROUP_LEVEL, timeout_s)
        results = [too_large(change, MAX_COMMAND_BYTES) for change in request.changes]
        fitting = [change for change, refusal in zip(request.changes, results, strict=True) if refusal is None]
        applied: list[metadata.ChangeResult] = []
        for command in commands_for(fitting, MAX_COMMAND_BYTES):
            outcome = await self.submit(metadata.MetadataCommand(alter_groups=command), timeout_s)
            raise_refusal(outcome)
            applied += outcome.result.changes
        answers = iter(applied)
        changes = [next(answers) if refusal is None else refusal for refusal in results]
        return pb.AlterGroupsResponse(changes=changes, metadata_version=self.view.image.version)

    async def alter_schemas(self, request: pb.AlterSchemasRequest, timeout_s: float) -> pb.AlterSchemasResponse:
        """Change the schema registry on request of the node that has checked the change. It is tried once.

        The first one in a cluster raises the feature level. Raises UNSUPPORTED while a node is too old for that.
        """
        self.active_core()
        change = request.WhichOneof("change")
        if change == "register":
            command = metadata.MetadataCommand(register_schema=request.register)
        elif change == "delete":
            command = metadata.MetadataCommand(delete_schemas=request.delete)
        elif change == "configure":
            command = metadata.MetadataCommand(configure_schemas=request.configure)
        else:
            raise PenstockError(Reason.UNSUPPORTED, "this controller does not know the change: upgrade it")
        await self._reach_level(SCHEMA_LEVEL, timeout_s)
        outcome = await self.submit(command, timeout_s)
        return pb.AlterSchemasResponse(result=outcome.result, metadata_version=outcome.index)

    async def alter_access(self, request: pb.AlterAccessRequest, timeout_s: float) -> pb.AlterAccessResponse:
        """Change users, ACLs or quotas on request of the node that has checked who may do so.

        The first one in a cluster raises the feature level. Raises UNSUPPORTED while a node is too old for that.
        """
        self.active_core()
        if request.WhichOneof("change") == "users":
            command = metadata.MetadataCommand(alter_users=request.users)
        elif request.WhichOneof("change") == "acls":
            command = metadata.MetadataCommand(alter_acls=request.acls)
        elif request.WhichOneof("change") == "quotas":
            command = metadata.MetadataCommand(alter_quotas=request.quotas)
        else:
            raise PenstockError(Reason.UNSUPPORTED, "this controller does not know the change: upgrade it")
        await self._reach_level(ACCESS_LEVEL, timeout_s)
        outcome = await self.submit(command, timeout_s)
        return pb.AlterAccessResponse(result=outcome.result, metadata_version=outcome.index)
