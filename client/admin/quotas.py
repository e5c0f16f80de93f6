"""The part of `Admin` for the quotas of users, client ids and IP addresses. Any broker can answer its requests."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.v1 import quota_service_pb2 as pb
from penstock.v1 import quota_service_pb2_grpc as services


@dataclass(frozen=True, slots=True)
class Quota:
    """The quotas of a user, a client or an address. An empty name stands for everybody who has none of their own."""

    user: str | None = None
    client_id: str | None = None
    """If `user` is set too, the quotas apply only to that user's clients with this id."""
    ip: str | None = None
    """A client's IP address. Addresses have different kinds of limits than users and client ids."""
    limits: Mapping[str, float] = field(default_factory=dict)
    """The limits by name, such as `producer_byte_rate`. See docs/security.md."""


async def list_quotas(caller: AdminCaller) -> list[Quota]:
    """See `Admin.list_quotas`."""
    quotas: list[Quota] = []
    request = pb.ListQuotasRequest(page_size=PAGE_SIZE, min_metadata_version=caller.version)
    while True:
        answer = await caller.read(
            lambda c: services.QuotaServiceStub(c.channel).ListQuotas, request, pb.ListQuotasResponse
        )
        quotas += map(_quota, answer.quotas)
        request.page_token = answer.next_page_token
        if not request.page_token:
            return quotas


async def alter_quota(caller: AdminCaller, change: pb.QuotaChange, *, validate_only: bool) -> None:
    """Set and remove quotas of one user, client or address."""
    await caller.change(
        lambda c: services.QuotaServiceStub(c.channel).AlterQuotas,
        pb.AlterQuotasRequest(changes=[change], validate_only=validate_only),
        pb.AlterQuotasResponse,
        repeatable=True,
    )


def _quota(message: pb.Quota) -> Quota:
    names: dict[str, Any] = {one.name: name for one, name in message.entity.ListFields()}
    return Quota(**names, limits=dict(sorted(message.limits.items())))
