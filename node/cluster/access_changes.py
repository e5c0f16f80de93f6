"""Submits changes of users, quotas and ACLs to the controller, and waits until every node has applied them."""

import asyncio
import contextlib
from collections.abc import Iterable, Sequence
from typing import Protocol

from penstock.internal.v1 import controller_pb2
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.forwarding import after_write
from penstock.node.guard.access.audit import note_settings
from penstock.node.guard.access.identity import is_made_with
from penstock.node.guard.access.reauthorization import REAUTHORIZATION
from penstock.node.process.clock import loop_s
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.access import AccessControlImage, AclInfo, ScramCredential, UserInfo, acl_record, scram_of
from penstock.raft.metadata.apply_prefix_quotas import with_change
from penstock.raft.metadata.command import CommandRefused
from penstock.raft.metadata.image import MetadataImage
from penstock.raft.metadata.quotas import entity_of
from penstock.raft.metadata.view import MetadataCache


class AccessControllerClient(Protocol):
    """The part of ControllerClient that changes users, ACLs and quotas."""

    async def alter_access(
        self, request: controller_pb2.AlterAccessRequest, timeout_s: float
    ) -> controller_pb2.AlterAccessResponse:
        """Change users or ACLs."""
        ...


class PropagationBarrier(Protocol):
    """The part of MetadataPropagationWaiter that waits until all nodes have a change."""

    async def apply(self, version: int, timeout_s: float) -> None:
        """Return when every other node has applied this version of the metadata, or at the timeout."""
        ...


SPREAD_SHARE = 0.8
"""The share of the remaining time to wait for propagation. The answer must still arrive if a node is late."""

_REASONS = {metadata.REFUSAL_LIMIT: Reason.ACCESS_LIMIT, metadata.REFUSAL_MALFORMED: Reason.INVALID_ARGUMENT}


def _of_user(change: metadata.UserChange) -> controller_pb2.AlterAccessRequest:
    return controller_pb2.AlterAccessRequest(users=metadata.AlterUsers(changes=[change]))


def note_quotas(quotas: metadata.AlterQuotas, image: MetadataImage) -> None:
    """Add a change of quotas to the current call's line in the audit log."""
    for change in quotas.changes:
        entity = entity_of(change.entity)
        new = dict.fromkeys(change.removed) | {one.key: one.value for one in change.put}
        note_settings({**dict.fromkeys(new), **image.quotas.get(entity, {})}, new, **entity._asdict())


def note_prefix_quota(change: metadata.AlterPrefixQuota, image: MetadataImage) -> None:
    """Add a change of a prefix's quota to the current call's line in the audit log."""
    former = image.prefix_quotas.get(change.prefix)
    new = dict.fromkeys(change.removed) | dict(sorted(change.put.items()))
    note_settings({**dict.fromkeys(new), **(former.limits if former else {})}, new, prefix=change.prefix)


class AccessChangeSubmitter:
    """The submitter of changes of users, ACLs and quotas. Every method raises PenstockError, and may be repeated.

    When a method returns, a new permission works at every node, and a revoked one at none.
    """

    def __init__(self, view: MetadataCache, controller: AccessControllerClient, others: PropagationBarrier) -> None:
        self._view = view
        self._controller = controller
        self._others = others

    @property
    def table(self) -> AccessControlImage:
        """The users and ACLs that this node knows."""
        return self._view.image.access

    async def alter_user(self, change: metadata.UserChange, timeout_s: float) -> None:
        """Change, create or delete a user. The tokens that were made with a password end with it."""
        deadline_s, user = loop_s() + timeout_s, self.table.users.get(change.name) or UserInfo(change.name)
        kept = {mechanism: one for mechanism, one in user.scram.items() if mechanism not in change.removed_scram}
        kept |= {record.mechanism: scram_of(record) for record in change.put_scram}
        ended = [one for one in user.scram.values() if one not in kept.values()]
        change.removed_tokens.extend(self._tokens_made_with(change.name, ended))
        await self._submit(_of_user(change), timeout_s)
        if made_meanwhile := self._tokens_made_with(change.name, ended):
            with after_write(may_have_written=True):
                removal = metadata.UserChange(name=change.name, removed_tokens=made_meanwhile)
                await self._submit(_of_user(removal), deadline_s - loop_s())

    def _tokens_made_with(self, name: str, passwords: Sequence[ScramCredential]) -> list[str]:
        tokens = (self.table.users.get(name) or UserInfo(name)).tokens
        return [token_id for token_id in tokens if any(is_made_with(token_id, one) for one in passwords)]

    async def found(self, change: metadata.UserChange, timeout_s: float) -> bool:
        """Found a cluster's access control: create its first user. Return False if there are users or ACLs already."""
        users = metadata.AlterUsers(changes=[change], founding=True)
        return await self._submit(controller_pb2.AlterAccessRequest(users=users), timeout_s)

    async def alter_acls(self, add: Iterable[AclInfo], remove: Iterable[AclInfo], timeout_s: float) -> None:
        """Add ACLs and remove others."""
        acls = metadata.AlterAcls(add=map(acl_record, add), remove=map(acl_record, remove))
        await self._submit(controller_pb2.AlterAccessRequest(acls=acls), timeout_s)

    async def copy(self, step: metadata.CopyAccess, timeout_s: float) -> bool:
        """Submit a step of a mirror's copy. Return False if users or ACLs have changed since it was planned."""
        return await self._submit(controller_pb2.AlterAccessRequest(copy=step), timeout_s)

    async def alter_quotas(self, quotas: metadata.AlterQuotas, timeout_s: float) -> None:
        """Set and remove limits of users, clients and addresses."""
        note_quotas(quotas, self._view.image)
        await self._submit(controller_pb2.AlterAccessRequest(quotas=quotas), timeout_s)

    async def alter_prefix_quota(self, change: metadata.AlterPrefixQuota, timeout_s: float) -> None:
        """Set and remove limits of a prefix."""
        self.check_prefix_quota(change)
        note_prefix_quota(change, self._view.image)
        await self._submit(controller_pb2.AlterAccessRequest(prefix_quota=change), timeout_s)

    def check_prefix_quota(self, change: metadata.AlterPrefixQuota) -> None:
        """Refuse a change that cannot be made."""
        try:
            with_change(self._view.image.prefix_quotas, change)
        except CommandRefused as refused:
            raise PenstockError(_REASONS[refused.refusal], refused.detail) from None

    async def _submit(self, request: controller_pb2.AlterAccessRequest, timeout_s: float) -> bool:
        """Submit a change. Return False if it conflicts with the existing users or ACLs."""
        if (reauthorization := REAUTHORIZATION.get()) is not None:
            reauthorization.release()  # the change may take its own caller's rights
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + timeout_s
        response = await self._controller.alter_access(request, timeout_s)
        with contextlib.suppress(TimeoutError):
            await self._view.wait_for(response.metadata_version, deadline_s - loop.time())
        await self._others.apply(response.metadata_version, max(0, deadline_s - loop.time()) * SPREAD_SHARE)
        refusal = response.result.refusal
        if refusal == metadata.REFUSAL_STALE:
            return False
        if refusal != metadata.REFUSAL_UNSPECIFIED:
            raise PenstockError(_REASONS.get(refusal, Reason.INTERNAL), response.result.detail)
        return True
