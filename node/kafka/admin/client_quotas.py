"""Kafka's DescribeClientQuotas and AlterClientQuotas: quotas of users, clients and addresses (KIP-546)."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.node.guard.access.audit import note_refusal
from penstock.node.guard.access.call_rules import CLUSTER, CLUSTER_NAME
from penstock.node.guard.quotas.rules import QuotaAlteration, command_of
from penstock.node.kafka.api import KafkaApi, RequestContext
from penstock.node.kafka.errors import ErrorCode, code_of
from penstock.node.kafka.messages import alter_client_quotas as altering
from penstock.node.kafka.messages import describe_client_quotas as describing
from penstock.protocol.errors import PenstockError
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.quotas import EACH, QuotaEntity, order_of

KINDS = {"user": "user", "client-id": "client_id", "ip": "ip"}
"""Kafka's types of entities -> fields of QuotaEntity."""
EXACT, DEFAULT, ANY = range(3)
"""The match types of a filter's component."""
TIMEOUT_S = 30.0


# ---- description


async def describe(
    request: describing.DescribeClientQuotasRequest, context: RequestContext
) -> describing.DescribeClientQuotasResponse:
    """Return the quotas of the entities that match the request."""
    try:
        context.permissions.check_cluster()
        fits = _filter(request)
    except PenstockError as error:
        return describing.DescribeClientQuotasResponse(0, code_of(error), error.message, None)
    quotas = context.services.image.quotas
    entries = [
        describing.EntryData(
            [describing.EntityData(kind, name or None) for kind, name in _named(entity)],
            [describing.ValueData(key, value) for key, value in sorted(quotas[entity].items())],
        )
        for entity in sorted(quotas, key=order_of)
        if fits(entity)
    ]
    return describing.DescribeClientQuotasResponse(0, ErrorCode.NONE, None, entries)


def _filter(request: describing.DescribeClientQuotasRequest) -> Callable[[QuotaEntity], bool]:
    components: dict[str, describing.ComponentData] = {}
    for component in request.components:
        if component.entity_type not in KINDS or component.entity_type in components:
            raise _invalid(f"the filter has the entity type {component.entity_type!r} twice, or it is unknown")
        if component.match_type not in (EXACT, DEFAULT, ANY):
            raise _invalid(f"match type {component.match_type} is unknown")
        components[component.entity_type] = component

    def fits(entity: QuotaEntity) -> bool:
        names = dict(_named(entity))
        if request.strict and names.keys() - components.keys():
            return False
        return all(kind in names and _matches(component, names[kind]) for kind, component in components.items())

    return fits


def _matches(component: describing.ComponentData, name: str) -> bool:
    """Whether a name fits a filter's component. EACH, the empty name, stands for Kafka's default entity."""
    return component.match_type == ANY or name == (component.match or EACH if component.match_type == EXACT else EACH)


def _named(entity: QuotaEntity) -> list[tuple[str, str]]:
    """Return the entity's parts, each as Kafka's entity type and a name."""
    return [(kind, name) for kind, name in zip(KINDS, entity, strict=True) if name is not None]


# ---- changes


class _QuotaChangeResult(NamedTuple):
    """The error code and message for one entity of AlterClientQuotas."""

    code: ErrorCode
    text: str | None = None


async def alter(
    request: altering.AlterClientQuotasRequest, context: RequestContext
) -> altering.AlterClientQuotasResponse:
    """Set and remove quotas. An invalid entry does not affect the others."""
    command, outcomes = metadata.AlterQuotas(), list[_QuotaChangeResult]()
    for entry in request.entries:
        try:
            command.MergeFrom(command_of([_change(entry)]))
            outcomes.append(_QuotaChangeResult(ErrorCode.NONE))
        except PenstockError as error:
            outcomes.append(_QuotaChangeResult(code_of(error), error.message))
    try:
        with context.permissions.changing(CLUSTER, CLUSTER_NAME, is_dry_run=request.validate_only):
            if outcomes and not command.changes:
                note_refusal(Reason.INVALID_ARGUMENT)
            if command.changes and not request.validate_only:
                await context.services.access.changes.alter_quotas(command, TIMEOUT_S)
    except PenstockError as error:
        failed = _QuotaChangeResult(code_of(error), error.message)
        outcomes = [failed if one.code is ErrorCode.NONE else one for one in outcomes]
    return altering.AlterClientQuotasResponse(
        0,
        [
            altering.AlterClientQuotasResponseEntryData(outcome.code, outcome.text, entry.entity)
            for entry, outcome in zip(request.entries, outcomes, strict=True)
        ],
    )


def _change(entry: altering.EntryData) -> QuotaAlteration:
    keys = [operation.key for operation in entry.ops]
    if len(set(keys)) < len(keys):
        raise _invalid("a limit is named twice")
    put = {operation.key: operation.value for operation in entry.ops if not operation.remove}
    return QuotaAlteration(_entity(entry.entity), put, [operation.key for operation in entry.ops if operation.remove])


def _entity(parts: Sequence[altering.EntityData]) -> QuotaEntity:
    names: dict[str, str] = {}
    for kind, name in parts:
        if kind not in KINDS or kind in names:
            raise _invalid(f"the entity type {kind!r} is named twice, or it is unknown")
        if name == "":
            raise _invalid(f"the name of the {kind} is empty")
        names[kind] = name or EACH
    return QuotaEntity(*(names.get(kind) for kind in KINDS))


def _invalid(text: str) -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, text)


APIS = (
    KafkaApi(
        48,
        "DescribeClientQuotas",
        0,
        1,
        describing.DESCRIBE_CLIENT_QUOTAS_REQUEST,
        describing.DESCRIBE_CLIENT_QUOTAS_RESPONSE,
        describe,
    ),
    KafkaApi(
        49,
        "AlterClientQuotas",
        0,
        1,
        altering.ALTER_CLIENT_QUOTAS_REQUEST,
        altering.ALTER_CLIENT_QUOTAS_RESPONSE,
        alter,
    ),
)
