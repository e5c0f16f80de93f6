"""The part of `Admin` for the quotas of users, client ids, IP addresses and prefixes. Any broker answers them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from penstock.client.admin.calls import PAGE_SIZE, AdminCaller
from penstock.client.errors import InvalidRequestError
from penstock.protocol.prefix_quotas import KEYS, change_problem
from penstock.protocol.prefix_quotas import QuotaUsage as QuotaUsage
from penstock.protocol.reasons import Reason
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


async def read_prefix_quotas(caller: AdminCaller) -> pb.ListPrefixQuotasResponse:
    """Return the answer of ListPrefixQuotas."""
    return await caller.read(
        lambda c: services.QuotaServiceStub(c.channel).ListPrefixQuotas,
        pb.ListPrefixQuotasRequest(min_metadata_version=caller.version),
        pb.ListPrefixQuotasResponse,
    )


async def list_prefix_quotas(caller: AdminCaller) -> list[QuotaUsage]:
    """See `Admin.list_prefix_quotas`."""
    answer = await read_prefix_quotas(caller)
    return [
        QuotaUsage(one.prefix, one.key, one.limit, one.used if one.HasField("used") else None) for one in answer.quotas
    ]


async def alter_prefix_quota(
    caller: AdminCaller,
    prefix: str,
    put: Mapping[str, int],
    removed: Iterable[str],
    *,
    validate_only: bool,
    mirror_origin: str = "",
) -> None:
    """Set and remove limits of one prefix."""
    caller.open_session()  # a client that is not open says so first
    removed = sorted(removed)
    if broken := [key for key, limit in put.items() if not float(limit).is_integer()]:
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, f"{broken[0]} must be a whole number")
    put = {key: int(limit) for key, limit in put.items()}
    if problem := change_problem(prefix, put, removed):
        raise InvalidRequestError(Reason.INVALID_ARGUMENT, problem)
    await caller.change(
        lambda c: services.QuotaServiceStub(c.channel).AlterPrefixQuota,
        pb.AlterPrefixQuotaRequest(
            prefix=prefix, put=put, removed=removed, validate_only=validate_only, mirror_origin=mirror_origin
        ),
        pb.AlterPrefixQuotaResponse,
        repeatable=True,
    )


async def remove_prefix_quota(
    caller: AdminCaller, prefix: str, keys: Iterable[str] | None, *, validate_only: bool
) -> list[str]:
    """See `Admin.remove_prefix_quota`."""
    with caller.open_session().connections.cluster.unchanged():
        present = {usage.key for usage in await list_prefix_quotas(caller) if usage.prefix == prefix}
    removed = set(KEYS if keys is None else keys)
    await alter_prefix_quota(caller, prefix, {}, removed, validate_only=validate_only)
    return sorted(present & removed)


def _quota(message: pb.Quota) -> Quota:
    names: dict[str, Any] = {one.name: name for one, name in message.entity.ListFields()}
    return Quota(**names, limits=dict(sorted(message.limits.items())))
