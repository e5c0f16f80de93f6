"""The admin calls that a mirror makes to a Penstock cluster, whether that is its source or its target."""

from penstock.backup.calls.cluster import BackupAdmin
from penstock.client.admin import quotas
from penstock.v1 import quota_service_pb2 as quota_pb
from penstock.v1 import schema_service_pb2 as schema_pb


class MirrorAdmin(BackupAdmin):
    """The calls that a mirror needs beyond those of backups. Raises the errors of `Admin`."""

    async def export_schemas(self, request: schema_pb.ExportSchemasRequest) -> schema_pb.ExportSchemasResponse:
        """Return a page of the subjects that have changed, with all that was registered before the call."""
        return await self._caller.read(lambda c: c.schemas.ExportSchemas, request, schema_pb.ExportSchemasResponse)

    async def release_schemas(self) -> bool:
        """Let the schema registry assign ids again. Return whether a mirror had locked it."""
        answer = await self._caller.change(
            lambda c: c.schemas.ReleaseSchemas,
            schema_pb.ReleaseSchemasRequest(),
            schema_pb.ReleaseSchemasResponse,
            repeatable=True,
        )
        return answer.was_locked

    async def prefix_quotas(self) -> quota_pb.ListPrefixQuotasResponse:
        """Return the quotas of prefixes with their origins."""
        return await quotas.read_prefix_quotas(self._caller)
