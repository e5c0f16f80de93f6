"""Restores the users, ACLs, quotas and schemas of a backup into this cluster, by submitting them to the controller.

Each "entry" of a backup is a serialized metadata command. `raft.metadata.recreation` adapts it to the present metadata.
"""

import asyncio
from collections.abc import Iterable, Sequence
from typing import Protocol

from google.protobuf.message import DecodeError

from penstock.internal.v1 import controller_pb2
from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.access_changes import note_prefix_quota, note_quotas
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.recreation import fitted, refusals, with_one_counter
from penstock.raft.metadata.view import MetadataCache

ATTEMPTS = 20
"""The number of attempts for an entry that others are changing concurrently."""


class RestoreControllerClient(Protocol):
    """The part of ControllerClient that a restore uses."""

    async def alter_access(
        self, request: controller_pb2.AlterAccessRequest, timeout_s: float
    ) -> controller_pb2.AlterAccessResponse:
        """Change users, ACLs or limits."""
        ...

    async def alter_schemas(
        self, request: controller_pb2.AlterSchemasRequest, timeout_s: float
    ) -> controller_pb2.AlterSchemasResponse:
        """Change the schema registry."""
        ...

    async def allocate_producer_ids(self, count: int, timeout_s: float) -> range:
        """Return a block of unused producer ids."""
        ...

    async def skip_producer_ids(self, at_least: int, origins: Sequence[str], timeout_s: float) -> None:
        """Raise the count of producer ids to this number, and add to the cluster's origins."""
        ...


class SchemaInUseError(Exception):
    """A schema version cannot be deleted, because another one refers to it."""


class MetadataRestorer:
    """The submitter of a backup's metadata commands. Every method raises PenstockError, and may be repeated."""

    def __init__(self, view: MetadataCache, controller: RestoreControllerClient) -> None:
        self._view = view
        self._controller = controller

    async def restore(self, entries: Iterable[bytes], timeout_s: float, *, validate_only: bool) -> list[str]:
        """Apply the entries in order, each within `timeout_s`. Return what was kept although it differs from them."""
        kept: list[str] = []
        waiting = with_one_counter([_parsed(entry) for entry in entries], self._view.image)
        for refusal in refusals(waiting, self._view.image):
            if refusal:
                raise _refused(refusal)
            await asyncio.sleep(0)  # a long request must not hold up the node
        while True:  # backups before version 0.12 may delete a schema before those that refer to it
            in_use = []
            for command in waiting:
                try:
                    kept += await self._apply(command, timeout_s, validate_only=validate_only)
                except SchemaInUseError:
                    in_use.append(command)
            if len(in_use) in {0, len(waiting)}:
                names = dict.fromkeys(command.delete_schemas.subject for command in in_use)
                return kept + [f"versions of subject {name} that are deleted in the backup" for name in names]
            waiting = in_use

    async def _apply(
        self, command: metadata.MetadataCommand, timeout_s: float, *, validate_only: bool
    ) -> tuple[str, ...]:
        for _ in range(ATTEMPTS):
            fit = fitted(command, self._view.image)
            if fit is None:
                text = f"an entry changes {command.WhichOneof('kind')}, which backups do not contain"
                raise PenstockError(Reason.INVALID_ARGUMENT, text)
            if fit.command is None or validate_only or await self._submit(fit.command, timeout_s):
                return fit.kept
        raise PenstockError(Reason.OVERLOADED, "others change the schemas all the time; try again")

    async def _submit(self, command: metadata.MetadataCommand, timeout_s: float) -> bool:
        """Submit a command. Return False if it was not applied because it was made for outdated metadata."""
        if command.HasField("allocate_producer_ids"):
            counter = command.allocate_producer_ids
            await self._controller.skip_producer_ids(counter.at_least, counter.origins, timeout_s)
            return True
        answer = await self._change(command, timeout_s)
        await self._view.wait_for(answer.metadata_version, timeout_s)
        refusal = answer.result.refusal
        if refusal == metadata.REFUSAL_SCHEMA_IN_USE:
            raise SchemaInUseError
        if refusal not in {metadata.REFUSAL_UNSPECIFIED, metadata.REFUSAL_STALE}:
            raise _refused(answer.result.detail)
        return refusal == metadata.REFUSAL_UNSPECIFIED

    async def _change(
        self, command: metadata.MetadataCommand, timeout_s: float
    ) -> controller_pb2.AlterAccessResponse | controller_pb2.AlterSchemasResponse:
        for_access = {
            "alter_users": lambda: controller_pb2.AlterAccessRequest(users=command.alter_users),
            "alter_acls": lambda: controller_pb2.AlterAccessRequest(acls=command.alter_acls),
            "alter_quotas": lambda: controller_pb2.AlterAccessRequest(quotas=command.alter_quotas),
            "alter_prefix_quota": lambda: controller_pb2.AlterAccessRequest(prefix_quota=command.alter_prefix_quota),
        }
        kind = command.WhichOneof("kind") or ""
        note_quotas(command.alter_quotas, self._view.image)
        if kind == "alter_prefix_quota":
            note_prefix_quota(command.alter_prefix_quota, self._view.image)
        if kind in for_access:
            return await self._controller.alter_access(for_access[kind](), timeout_s)
        for_schemas = {
            "register_schema": lambda: controller_pb2.AlterSchemasRequest(register=command.register_schema),
            "delete_schemas": lambda: controller_pb2.AlterSchemasRequest(delete=command.delete_schemas),
            "configure_schemas": lambda: controller_pb2.AlterSchemasRequest(configure=command.configure_schemas),
        }
        return await self._controller.alter_schemas(for_schemas[kind](), timeout_s)


def _refused(why: str) -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, f"this cluster cannot take it: {why}")


def _parsed(entry: bytes) -> metadata.MetadataCommand:
    try:
        return metadata.MetadataCommand.FromString(entry)
    except DecodeError as error:
        raise PenstockError(Reason.INVALID_ARGUMENT, "an entry is not one that ReadMetadata returns") from error
