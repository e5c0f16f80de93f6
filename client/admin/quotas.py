"""The part of the admin client for limits of users, clients and addresses. Any broker answers."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from penstock.client.admin.calls import PAGE_SIZE
from penstock.client.admin.schemas import SchemaAdmin
from penstock.v1 import quota_service_pb2 as pb
from penstock.v1 import quota_service_pb2_grpc as services


@dataclass(frozen=True, slots=True)
class Quota:
    """Limits, and whose they are. An empty name stands for everybody who has no limits of their own."""

    user: str | None = None
    client_id: str | None = None
    """With a user: only of this user's client."""
    ip: str | None = None
    """An address. It has other limits than users and clients."""
    limits: Mapping[str, float] = field(default_factory=dict)
    """By name, as `producer_byte_rate`: docs/security.md."""


class QuotaAdmin(SchemaAdmin):
    """Sets, removes and lists limits. Each broker keeps them for itself."""

    async def list_quotas(self) -> list[Quota]:
        """Return all limits, sorted by whose they are."""
        quotas: list[Quota] = []
        request = pb.ListQuotasRequest(page_size=PAGE_SIZE, min_metadata_version=self._version)
        while True:
            answer = await self._read(
                lambda c: services.QuotaServiceStub(c.channel).ListQuotas, request, pb.ListQuotasResponse
            )
            quotas += map(_quota, answer.quotas)
            request.page_token = answer.next_page_token
            if not request.page_token:
                return quotas

    async def set_quota(
        self,
        limits: Mapping[str, float],
        *,
        user: str | None = None,
        client_id: str | None = None,
        ip: str | None = None,
        validate_only: bool = False,
    ) -> None:
        """Set limits, as {"producer_byte_rate": 1_000_000}. Others of the same user or client stay.

        An empty name stands for everybody who has no limits of their own. Raises InvalidRequestError.
        """
        entity = pb.QuotaEntity(user=user, client_id=client_id, ip=ip)
        await self._alter(pb.QuotaChange(entity=entity, put=limits), validate_only=validate_only)

    async def remove_quota(
        self,
        names: Iterable[str] | None = None,
        *,
        user: str | None = None,
        client_id: str | None = None,
        ip: str | None = None,
        validate_only: bool = False,
    ) -> list[str]:
        """Remove limits by name; None: all that there are. Return the names of those that there were."""
        present: set[str] = set()
        with self._open_session().connections.cluster.unchanged():
            quotas = await self.list_quotas()
        for quota in quotas:
            if (quota.user, quota.client_id, quota.ip) == (user, client_id, ip):
                present.update(quota.limits)
        asked = present if names is None else set(names)
        if asked:
            entity = pb.QuotaEntity(user=user, client_id=client_id, ip=ip)
            await self._alter(pb.QuotaChange(entity=entity, removed=sorted(asked)), validate_only=validate_only)
        return sorted(present & asked)

    async def _alter(self, change: pb.QuotaChange, *, validate_only: bool) -> None:
        await self._change(
            lambda c: services.QuotaServiceStub(c.channel).AlterQuotas,
            pb.AlterQuotasRequest(changes=[change], validate_only=validate_only),
            pb.AlterQuotasResponse,
            repeatable=True,
        )


def _quota(found: pb.Quota) -> Quota:
    names: dict[str, Any] = {one.name: name for one, name in found.entity.ListFields()}
    return Quota(**names, limits=dict(sorted(found.limits.items())))
