"""QuotaService: quotas of users, clients and addresses. `node.guard.quotas` enforces them."""

from penstock.node.cluster.access_changes import AccessChangeSubmitter
from penstock.node.guard.quotas.rules import QuotaAlteration, command_of
from penstock.node.services.rpc.metadata_reader import MetadataReader
from penstock.node.services.rpc.paging import MAX_PAGE, page
from penstock.node.services.rpc.status import Context
from penstock.raft.metadata.quotas import QuotaEntity, order_of
from penstock.v1 import quota_service_pb2 as pb
from penstock.v1 import quota_service_pb2_grpc as services

DEFAULT_TIMEOUT_S = 30.0


class QuotaService(services.QuotaServiceServicer):
    """The gRPC handlers for quotas."""

    def __init__(self, reader: MetadataReader, changes: AccessChangeSubmitter) -> None:
        self._reader = reader
        self._changes = changes

    async def ListQuotas(self, request: pb.ListQuotasRequest, context: Context) -> pb.ListQuotasResponse:  # noqa: N802
        """List all quotas by entity."""
        quotas = (await self._reader.at_least(request.min_metadata_version, context)).quotas
        by_page_key = {f"{number:010}": entity for number, entity in enumerate(sorted(quotas, key=order_of))}
        page_keys, token = page(list(by_page_key), request.page_size or MAX_PAGE, request.page_token)
        entities = [by_page_key[number] for number in page_keys]
        return pb.ListQuotasResponse(
            quotas=[
                pb.Quota(
                    entity=pb.QuotaEntity(user=entity.user, client_id=entity.client_id, ip=entity.ip),
                    limits=quotas[entity],
                )
                for entity in entities
            ],
            next_page_token=token,
        )

    async def AlterQuotas(self, request: pb.AlterQuotasRequest, context: Context) -> pb.AlterQuotasResponse:  # noqa: N802
        """Set and remove quotas, atomically."""
        command = command_of(
            QuotaAlteration(
                QuotaEntity(**{field.name: name for field, name in change.entity.ListFields()}),
                dict(change.put),
                change.removed,
            )
            for change in request.changes
        )
        if command.changes and not request.validate_only:
            timeout_s = min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
            await self._changes.alter_quotas(command, timeout_s)
        return pb.AlterQuotasResponse(metadata_version=self._reader.view.image.version)
