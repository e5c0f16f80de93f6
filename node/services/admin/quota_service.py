"""QuotaService: the quotas of users, clients and addresses, which `node.guard.quotas` enforces, and of prefixes."""

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.cluster.access_changes import AccessChangeSubmitter
from penstock.node.guard.access.authorizer import PERMISSIONS
from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME, DESCRIBE, DESCRIBE_CONFIGS, TOPIC
from penstock.node.guard.quotas.rules import QuotaAlteration, command_of
from penstock.node.services.health.quota_health import QuotaUsageCache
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
        self._usages = QuotaUsageCache()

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
            await self._changes.alter_quotas(command, _timeout_s(context))
        return pb.AlterQuotasResponse(metadata_version=self._reader.view.image.version)

    async def ListPrefixQuotas(  # noqa: N802
        self, request: pb.ListPrefixQuotasRequest, context: Context
    ) -> pb.ListPrefixQuotasResponse:
        """List the limits of those prefixes that the caller may see, with their usage."""
        image, may = await self._reader.at_least(request.min_metadata_version, context), PERMISSIONS.get().may
        sees_all = may(DESCRIBE_CONFIGS, CLUSTER, CLUSTER_NAME)
        shown = {one: quota for one, quota in image.prefix_quotas.items() if sees_all or may(DESCRIBE, TOPIC, one)}
        quotas = [
            pb.PrefixQuota(**usage._asdict(), mirror_origin=shown[usage.prefix].mirror_origin)
            for usage in self._usages.of(image)
            if usage.prefix in shown
        ]
        return pb.ListPrefixQuotasResponse(quotas=quotas, is_partial=len(shown) < len(image.prefix_quotas))

    async def AlterPrefixQuota(  # noqa: N802
        self, request: pb.AlterPrefixQuotaRequest, context: Context
    ) -> pb.AlterPrefixQuotaResponse:
        """Set and remove limits of one prefix, atomically."""
        change = metadata.AlterPrefixQuota(
            prefix=request.prefix, put=request.put, removed=request.removed, mirror_origin=request.mirror_origin
        )
        if request.validate_only:
            self._changes.check_prefix_quota(change)
        else:
            await self._changes.alter_prefix_quota(change, _timeout_s(context))
        return pb.AlterPrefixQuotaResponse(metadata_version=self._reader.view.image.version)


def _timeout_s(context: Context) -> float:
    return min(DEFAULT_TIMEOUT_S, context.time_remaining() or DEFAULT_TIMEOUT_S)
