"""The calls of nodes to the controller: their table, the client that makes them, and the service that receives them.

A new call needs its rpc in internal/v1/controller.proto, its handler in `Controller`, and a row in the table at the top
of `ControllerClient`. The client's method with its types, and that of the service, follow from the row.

The client calls a local controller directly, and another through a `Forwarder`, which decides by the row's `Effect`
what is sent again. Every call ends by its deadline. The refusal STALE means that the metadata on which a change was
based has changed since.
"""

import asyncio
import contextlib
import uuid
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, Protocol, cast

import grpc
from google.protobuf.message import Message

from penstock.internal.v1 import controller_pb2 as pb
from penstock.internal.v1 import controller_pb2_grpc as services
from penstock.internal.v1.metadata_pb2 import REFUSAL_STALE, REFUSAL_UNSPECIFIED, SetTiers
from penstock.node.cluster.controller.shell import Controller
from penstock.node.cluster.controller.topics import check_name, default_factor, requested_settings
from penstock.node.cluster.forwarding import Effect, Forwarder, Owner
from penstock.node.guard.access.audit import described, note_settings
from penstock.node.process.clock import loop_s
from penstock.node.settings.topic_defaults import TopicDefaults
from penstock.protocol.dead_letter_rules import origin_topic
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.v1 import topic_service_pb2 as v1
from penstock.v1.backup_service_pb2 import UpdateTierLocationRequest

DEFAULT_TIMEOUT_S = 30.0
"""The longest that the service works on a call, also on one without a deadline."""
_MOVES = frozenset({Reason.NO_CONTROLLER, Reason.OVERLOADED})
"""The reasons after which a call is tried again, at whichever node is the controller then."""


class ControllerClientMethod[Request: Message, Response: Message](Protocol):
    """The method that a row of the table gives to a ControllerClient."""

    async def __call__(self, request: Request, timeout_s: float) -> Response:
        """Return the controller's answer. Raises PenstockError."""
        ...


class ControllerRpc[Request: Message, Response: Message]:
    """One call of the controller: a row of the table, and as a descriptor also the client's method for it."""

    def __init__(
        self,
        handler: Callable[[Controller, Request, float], Coroutine[Any, Any, Response]],
        effect: Effect | Callable[[Request], Effect],
        *,
        is_refused: Callable[[Response], bool] = lambda _: False,
        one_attempt: bool = False,
    ) -> None:
        """`handler` gives the call its name and its types.

        `is_refused` says whether a response holds a refusal that clients get as an error. With `one_attempt`, the
        client leaves all retries to its caller.
        """
        self.name = handler.__name__
        self.grpc_name = self.name.title().replace("_", "")
        self._effect = effect
        self.is_refused = is_refused
        self.one_attempt = one_attempt

    def __get__(self, client: ControllerClient, owner: type) -> ControllerClientMethod[Request, Response]:
        """Return the method of this client."""
        return partial(ControllerClient.call, client, self)

    def effect_of(self, request: Request) -> Effect:
        """Return what this request changes."""
        return self._effect if isinstance(self._effect, Effect) else self._effect(request)

    async def handle(self, controller: Controller, request: Request, timeout_s: float) -> Response:
        """Let this node's controller answer."""
        response: Response = await getattr(controller, self.name)(request, timeout_s)
        return response


def _unless_validating(wrapped: pb.AlterTopicRequest | pb.AddPartitionsRequest | pb.DeleteTopicRequest) -> Effect:
    return Effect.NONE if wrapped.request.validate_only else Effect.UNREPEATABLE


def _has_refusal(response: pb.AlterSchemasResponse | pb.AlterAccessResponse | pb.ChangeQueueResponse) -> bool:
    return response.result.refusal not in {REFUSAL_UNSPECIFIED, REFUSAL_STALE}


class ControllerClient:
    """The client by which any node reaches the current controller.

    Loop thread only. Every method raises PenstockError; timeouts are in seconds.

    `leader` returns the Raft leader, as far as this node knows. Add `on_leadership` to the callbacks of
    the RaftNode, so that calls follow a new controller.
    """

    # ---- the table of calls. The handlers say what they do. Private rows have a more convenient method below.

    # One attempt each, so that the session knows when the answered request was sent.
    register = ControllerRpc(Controller.register, Effect.IDEMPOTENT, one_attempt=True)
    heartbeat = ControllerRpc(Controller.heartbeat, Effect.IDEMPOTENT, one_attempt=True)

    _leave = ControllerRpc(Controller.leave, Effect.IDEMPOTENT)
    _report_unreachable = ControllerRpc(Controller.report_unreachable, Effect.NONE)
    retire_node = ControllerRpc(Controller.retire_node, Effect.UNREPEATABLE)
    change_voters = ControllerRpc(Controller.change_voters, Effect.IDEMPOTENT)
    reserve_restart = ControllerRpc(Controller.reserve_restart, Effect.IDEMPOTENT)
    release_restart = ControllerRpc(Controller.release_restart, Effect.IDEMPOTENT)
    _require_level = ControllerRpc(Controller.require_level, Effect.NONE)

    alter_partitions = ControllerRpc(Controller.alter_partitions, Effect.IDEMPOTENT)
    """For what a leader does after OUTCOME_UNKNOWN, see rule 5 of docs/internals/replication-rules.md."""
    reassign_partitions = ControllerRpc(Controller.reassign_partitions, Effect.UNREPEATABLE)
    """A repetition could undo a later request of another caller."""
    throttle_copies = ControllerRpc(Controller.throttle_copies, Effect.UNREPEATABLE)
    """Not repeated either, for the same reason."""
    elect_preferred_leaders = ControllerRpc(
        Controller.elect_preferred_leaders,
        Effect.IDEMPOTENT,
        is_refused=lambda response: any(one.refusal for one in response.changes),
    )
    _allocate_producer_ids = ControllerRpc(Controller.allocate_producer_ids, Effect.NONE)

    alter_groups = ControllerRpc(Controller.alter_groups, Effect.IDEMPOTENT)
    """The request may have been sent twice. So STALE means that the group has changed since the decision, possibly by
    this very change. Look at the image of `metadata_version`, which includes it, and decide again."""
    alter_schemas = ControllerRpc(Controller.alter_schemas, Effect.IDEMPOTENT, is_refused=_has_refusal)
    alter_access = ControllerRpc(Controller.alter_access, Effect.IDEMPOTENT, is_refused=_has_refusal)
    change_queue = ControllerRpc(Controller.change_queue, Effect.IDEMPOTENT, is_refused=_has_refusal)
    """As with groups, STALE may have been caused by an earlier attempt of this same change."""
    change_tiers = ControllerRpc(Controller.change_tiers, Effect.IDEMPOTENT)
    """Here too, STALE may have been caused by an earlier attempt."""
    change_backup_reports = ControllerRpc(Controller.change_backup_reports, Effect.IDEMPOTENT)

    _ensure_internal_topic = ControllerRpc(Controller.ensure_internal_topic, Effect.NONE)
    _create_topic = ControllerRpc(Controller.create_topic, Effect.IDEMPOTENT)  # its request_id makes it idempotent
    _alter_topic = ControllerRpc(Controller.alter_topic, _unless_validating)
    _add_partitions = ControllerRpc(Controller.add_partitions, _unless_validating)
    _delete_topic = ControllerRpc(Controller.delete_topic, _unless_validating)

    def __init__(  # noqa: PLR0913  the parts of the node that it uses
        self,
        node_id: int,
        local: Controller,
        leader: Callable[[], int | None],
        forwarder: Forwarder,
        new_id: Callable[[], str] = lambda: f"internal-{uuid.uuid4()}",
        *,
        until_usable: Callable[[bytes, int, float], Awaitable[None]],
        topic_defaults: TopicDefaults | None = None,
    ) -> None:
        """`new_id` returns an unused request_id."""
        self._node_id = node_id
        self._local = local
        self._leader = leader
        self._forwarder = forwarder
        self._new_id = new_id
        self.topic_defaults = topic_defaults or TopicDefaults()
        self.until_usable = until_usable
        """Waits until new partitions are usable. It gets the topic id, the metadata version and the seconds left."""

    def on_leadership(self, leader: int | None, term: int) -> None:
        """Redirect the calls in progress, because the Raft leader has changed."""
        del leader, term
        self._forwarder.recheck()

    # ---- topics

    async def create_topic(
        self, request: v1.CreateTopicRequest, timeout_s: float, *, is_exempt_from_quota: bool = False
    ) -> v1.CreateTopicResponse:
        """Create a topic. A request gets the operator's defaults here, and a request_id so that it can be retried.

        Returns when clients can use the topic, at every node.
        """
        request = self.topic_defaults.applied(request, default_factor(self._local.view.image))
        note_settings(*requested_settings(None, request.config))
        check_name(request.name)  # the controller's refusal would cost a Raft barrier
        request.request_id = request.request_id or self._new_id()
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout_s
        wrapped = pb.CreateTopicRequest(request=request, is_exempt_from_quota=is_exempt_from_quota)
        response = (await self._create_topic(wrapped, timeout_s)).response
        if not request.validate_only:
            await self.until_usable(response.topic.topic_id, response.metadata_version, deadline - clock())
        return response

    async def alter_topic(self, request: v1.AlterTopicRequest, timeout_s: float) -> v1.AlterTopicResponse:
        """Change settings of a topic."""
        image = self._local.view.image
        topic = image.topics.get(image.topic_ids.get(request.name, b""))
        note_settings(*requested_settings(topic, request.config, request.reset))
        response = await self._alter_topic(pb.AlterTopicRequest(request=request), timeout_s)
        return response.response

    async def add_partitions(self, request: v1.AddPartitionsRequest, timeout_s: float) -> v1.AddPartitionsResponse:
        """Add partitions to a topic. Returns when clients can use them, at every node."""
        clock = asyncio.get_running_loop().time
        deadline, wrapped = clock() + timeout_s, pb.AddPartitionsRequest(request=request)
        response = (await self._add_partitions(wrapped, timeout_s)).response
        if not request.validate_only:
            await self.until_usable(response.topic.topic_id, response.metadata_version, deadline - clock())
        return response

    async def delete_topic(self, request: v1.DeleteTopicRequest, timeout_s: float) -> v1.DeleteTopicResponse:
        """Delete a topic, and the default dead-letter topics whose origin it is.

        A program that deletes all topics of a listing may come to one of those afterwards. That is no error.
        """
        image, deadline_s = self._local.view.image, loop_s() + timeout_s
        origin = origin_topic(request.name)
        if origin and origin not in image.topic_ids and request.name not in image.topic_ids:
            return v1.DeleteTopicResponse(metadata_version=image.version)
        response = (await self._delete_topic(pb.DeleteTopicRequest(request=request), timeout_s)).response
        if not request.validate_only and (deleted := image.topics.get(response.topic_id)) is not None:
            letters = [one for name, one in image.topic_ids.items() if origin_topic(name) == deleted.name]
            response.metadata_version = await self.delete_if_possible(letters, deadline_s) or response.metadata_version
        return response

    async def delete_if_possible(self, topic_ids: Iterable[bytes], deadline_s: float) -> int:
        """Delete topics that have lost their purpose. Return the metadata version of the last deletion, or 0."""
        version = 0
        for topic_id in topic_ids:
            with contextlib.suppress(PenstockError):  # one that is left can be deleted like any topic
                request = v1.DeleteTopicRequest(topic_id=topic_id)
                version = (await self.delete_topic(request, max(0.0, deadline_s - loop_s()))).metadata_version
        return version

    async def ensure_internal_topic(self, name: str, timeout_s: float) -> pb.EnsureInternalTopicResponse:
        """Create an internal topic if it does not exist. Return its id and a metadata version that includes it."""
        request = pb.EnsureInternalTopicRequest(name=name)
        return await self._ensure_internal_topic(request, timeout_s)

    # ---- cluster, producers, nodes

    async def require_level(self, feature_level: int, timeout_s: float) -> int:
        """Raise the cluster's feature level if it is lower. Return a metadata version that has it.

        Raises UNSUPPORTED while a node does not support the level.
        """
        request = pb.RequireLevelRequest(feature_level=feature_level)
        return (await self._require_level(request, timeout_s)).metadata_version

    async def update_tier_location(self, update: UpdateTierLocationRequest, timeout_s: float) -> int:
        """Replace the state of the tiers' location, and return a metadata version that has the change."""
        request = pb.ChangeTiersRequest(change=SetTiers(location=update))
        return (await self.change_tiers(request, timeout_s)).metadata_version

    async def allocate_producer_ids(self, count: int, timeout_s: float) -> range:
        """Return a block of unused producer ids. If the answer is lost, the block is never used."""
        request = pb.AllocateProducerIdsRequest(count=count)
        response = await self._allocate_producer_ids(request, timeout_s)
        return range(response.first_producer_id, response.first_producer_id + response.count)

    async def skip_producer_ids(self, at_least: int, origins: Sequence[str], timeout_s: float) -> None:
        """Raise the count of producer ids to this number, and add origins."""
        await self._allocate_producer_ids(pb.AllocateProducerIdsRequest(at_least=at_least, origins=origins), timeout_s)

    async def report_unreachable(self, node_id: int, timeout_s: float) -> None:
        """Report that a node's address refuses connections. The controller checks that itself."""
        request = pb.ReportUnreachableRequest(node_id=node_id)
        await self._report_unreachable(request, timeout_s)

    async def leave(self, node_id: int, node_epoch: int, timeout_s: float) -> None:
        """Report that this node no longer serves."""
        await self._leave(pb.LeaveRequest(node_id=node_id, node_epoch=node_epoch), timeout_s)

    # ---- routing and retries

    async def call[Request: Message, Response: Message](
        self, rpc: ControllerRpc[Request, Response], request: Request, timeout_s: float
    ) -> Response:
        """Make a call. Retry until there is an answer, the deadline has passed, or a retry could do harm."""
        deadline_s = loop_s() + timeout_s
        attempt = partial(self._once, rpc, request, deadline_s)
        # With `one_attempt`, the time for retries ends now.
        answer = self._forwarder.retry(
            attempt,
            loop_s() if rpc.one_attempt else deadline_s,
            _MOVES,
            rpc.effect_of(request),
            out_of_service=Reason.NO_CONTROLLER,
        )
        return await described(request, self._local.view.image, answer)

    async def _once[Request: Message, Response: Message](
        self, rpc: ControllerRpc[Request, Response], request: Request, deadline_s: float, is_in_doubt: bool
    ) -> Response:
        def send(channel: grpc.aio.Channel, timeout_s: float) -> Any:
            return getattr(services.ControllerServiceStub(channel), rpc.grpc_name)(request, timeout=timeout_s)

        leader = self._leader()
        if leader is None:
            text = "this node does not know a controller: none is elected, or this node is cut off"
            raise PenstockError(Reason.NO_CONTROLLER, text)
        if leader == self._node_id:
            response = await self._local_call(rpc, request, max(0.0, deadline_s - loop_s()))
        else:
            owner = Owner(leader, "the controller", lambda: self._leader() == leader, Reason.NO_CONTROLLER)
            response = await self._forwarder.call(owner, send, deadline_s, rpc.effect_of(request))
        # An earlier attempt may have been applied, and so have caused this refusal. The forwarder turns the error that
        # is raised here into an unknown outcome.
        if is_in_doubt and rpc.is_refused(response):
            raise PenstockError(Reason.INVALID_ARGUMENT, f"the controller has refused a repetition of {rpc.name}")
        return response

    async def _local_call[Request: Message, Response: Message](
        self, rpc: ControllerRpc[Request, Response], request: Request, timeout_s: float
    ) -> Response:
        try:
            async with asyncio.timeout(timeout_s):
                return await rpc.handle(self._local, request, timeout_s)
        except TimeoutError:
            text = f"the controller did not finish {rpc.name} within {timeout_s:.1f} s"
            raise PenstockError(Reason.OUTCOME_UNKNOWN, text) from None


# ---- the service

RPCS = tuple(row for row in vars(ControllerClient).values() if isinstance(row, ControllerRpc))
"""The rows of the table."""


def controller_service(controller: Controller) -> services.ControllerServiceServicer:
    """Return the servicer by which other nodes call this controller. An interceptor turns errors into statuses.

    If an rpc of the service has no row in the table, adding the servicer to a server fails.
    """
    handlers = {rpc.grpc_name: _grpc_handler(controller, rpc) for rpc in RPCS}
    return cast("services.ControllerServiceServicer", SimpleNamespace(**handlers))


def _grpc_handler[Request: Message, Response: Message](
    controller: Controller, rpc: ControllerRpc[Request, Response]
) -> Callable[..., Awaitable[Response]]:
    async def handle(request: Request, context: grpc.aio.ServicerContext[Request, Response]) -> Response:
        timeout_s = min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
        return await rpc.handle(controller, request, timeout_s)

    return handle
