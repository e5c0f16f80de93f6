"""The share groups' part of the general group APIs: listing, deleting, and changing settings.

Penstock implements a share group as a *queue*, whose consumers are *workers* and whose records are *jobs*. The caller's
permissions on the group must be checked beforehand. Loop thread only.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial

from penstock.node.coordinators.queue.queue import IDLE_MS
from penstock.node.guard.access.audit import noting
from penstock.node.kafka.api import MAX_CONTROLLER_S, RequestContext
from penstock.node.kafka.shares.lookup import CHANGE_TIMEOUT_S, members_of
from penstock.node.kafka.shares.settings import SHARE_DEFAULTS, changed, values_of
from penstock.node.process.clock import loop_s
from penstock.node.requests.queues.settings import ms_of
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason

SHARE = "share"
"""The group type and protocol type of share groups."""
EMPTY, STABLE = "Empty", "Stable"
UNUSED_S = IDLE_MS / 1000 + 2
"""How long a request waits until queues have forgotten workers that have stopped."""
RETRY_S = 0.25


def listed_here(context: RequestContext) -> Iterator[str]:
    """Yield the queues that this node lists. Only one node lists each queue, since clients ask all nodes."""
    services = context.services
    for name in sorted(services.image.queues):
        partition = services.image.offsets_partition(name)
        if services.config.node_id == (
            services.queues.router.coordinator_of(name) if partition is None else partition.leader
        ):
            yield name


def state_of(context: RequestContext, name: str) -> str:
    """Return the state of a share group that this node lists. gRPC workers do not count as members."""
    try:
        return EMPTY if members_of(context, name) is None else STABLE
    except PenstockError:  # no group has had a coordinator yet, or it is about to move
        return EMPTY


async def when_unused(
    context: RequestContext, name: str, change: Callable[[], Awaitable[object]], deadline_s: float
) -> None:
    """Make a change that a queue refuses while it is in use. Raises GROUP_NOT_EMPTY, QUEUE_IN_USE.

    Kafka allows it as soon as the last member has left, but a queue remembers workers for some seconds. So this
    function waits until the queue has forgotten them, unless a worker holds a job or calls again.
    """
    began_s = loop_s()
    while True:
        if (group := members_of(context, name)) is not None:
            text = f"share group {name!r} has {len(group.members)} members: stop them first"
            raise PenstockError(Reason.GROUP_NOT_EMPTY, text)
        try:
            await change()
        except PenstockError as error:
            if error.reason is not Reason.QUEUE_IN_USE or loop_s() >= deadline_s:
                raise
            waited_ms = 1000 * (loop_s() - began_s)
            workers = (await context.services.queues.router.describe(name, CHANGE_TIMEOUT_S)).workers
            if any(worker.leased or ms_of(worker.idle) < waited_ms - 1000 * RETRY_S for worker in workers):
                raise
            await asyncio.sleep(RETRY_S)
        else:
            return


async def delete_share_group(context: RequestContext, name: str, deadline_s: float) -> None:
    """Delete a queue that nobody uses."""
    delete = partial(context.services.queues.changes.delete, name, CHANGE_TIMEOUT_S, force=False, validate_only=False)
    await context.services.groups.coordinators.ensure_topic(name, CHANGE_TIMEOUT_S)
    await when_unused(context, name, delete, deadline_s)


def settings_of_group(context: RequestContext, name: str) -> dict[str, str]:
    """Return the settings that a share group has, or would get. A consumer group has none."""
    image = context.services.image
    queue = image.queues.get(name)
    return {} if name in image.groups else values_of(SHARE_DEFAULTS if queue is None else queue.settings)


async def alter_share_group(
    context: RequestContext, name: str, steps: Sequence[tuple[str, str | None]], *, validate_only: bool
) -> None:
    """Change the settings of a queue, which is created if need be. None stands for the default."""
    changes, caller, change = context.services.queues.changes, context.permissions.caller, partial(changed, steps=steps)
    if name not in context.services.image.queues:
        settings = change(SHARE_DEFAULTS)
        if all(value is None for _, value in steps):
            return
        try:
            with noting({"queue": name, "created": True}):
                await changes.create(name, settings, caller, MAX_CONTROLLER_S, validate_only=validate_only)
        except PenstockError as error:
            if error.reason is not Reason.QUEUE_EXISTS:
                raise
        else:
            return
    with noting({"queue": name}):
        await changes.alter(name, change, caller, MAX_CONTROLLER_S, validate_only=validate_only)
