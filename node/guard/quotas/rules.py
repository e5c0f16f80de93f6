"""The kinds of quotas, and which of them apply to a client. Pure.

For each kind, the most specific quota applies, in Kafka's order: user and client id, then user, then client id; an
explicit name comes before the default. Clients under the same entry have separate accounts only if they differ in what
the entry names: a user's quota is shared by all clients of that user.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from penstock.internal.v1 import metadata_pb2 as metadata
from penstock.protocol.errors import PenstockError
from penstock.protocol.ip_addresses import address_of
from penstock.protocol.limits import MAX_QUOTA_CHANGES, MAX_USER_NAME
from penstock.protocol.reasons import Reason
from penstock.raft.metadata.quotas import EACH, Limits, QuotaEntity, QuotaTable, entity_record

PRODUCED = "producer_byte_rate"
"""Bytes per second that are written."""
CONSUMED = "consumer_byte_rate"
"""Bytes per second that are read."""
REQUESTS = "request_percentage"
"""The share of the time of the node's event loop, in percent."""
CREATED = "connection_creation_rate"
"""New connections per second."""
CONNECTIONS = "connections"
"""Connections at the same time."""

KEYS_OF_CLIENTS = (PRODUCED, CONSUMED, REQUESTS)
KEYS_OF_ADDRESSES = (CREATED, CONNECTIONS)


class EffectiveQuota(NamedTuple):
    """A quota that applies to a client, and the account that is charged for it."""

    key: str
    payer: QuotaEntity
    limit: float


def rules_for(table: QuotaTable, user: str, client_id: str) -> dict[str, EffectiveQuota]:
    """Return the quotas that apply to a client of a user, by key."""
    quotas: dict[str, EffectiveQuota] = {}
    for entity, payer in _entries(user, client_id):
        for key, limit in table.get(entity, {}).items():
            quotas.setdefault(key, EffectiveQuota(key, payer, limit))
    return quotas


def _entries(user: str, client_id: str) -> Iterator[tuple[QuotaEntity, QuotaEntity]]:
    """Yield the entities whose quotas may apply to a client, most specific first, each with the account to charge."""
    for name in (user, EACH):
        for client in (client_id, EACH):
            yield QuotaEntity(name, client), QuotaEntity(user, client_id)
        yield QuotaEntity(name), QuotaEntity(user)
    for client in (client_id, EACH):
        yield QuotaEntity(None, client), QuotaEntity(None, client_id)


def by_address(table: QuotaTable) -> Mapping[str, Limits]:
    """Return the quotas by address, merging different spellings of the same address."""
    limits: dict[str, dict[str, float]] = {}
    for spelling in sorted(entity.ip for entity in table if entity.ip is not None):
        limits.setdefault(address_of(spelling) or spelling, {}).update(table[QuotaEntity(ip=spelling)])
    return limits


def rules_of_address(addresses: Mapping[str, Limits], ip: str) -> Limits:
    """Return the quotas that apply to a client's address, by key. `addresses`: see `by_address`."""
    return {**addresses.get(EACH, {}), **addresses.get(address_of(ip) or ip, {})}


def check_limits(entity: QuotaEntity, limits: Mapping[str, float]) -> None:
    """Raise INVALID_ARGUMENT unless these are quotas that such an entity can have."""
    if entity.ip is not None and (entity.user is not None or entity.client_id is not None):
        raise _invalid("limits are for an address, or for a user and a client, not for both")
    if entity == QuotaEntity():
        raise _invalid("say for whom: a user, a client or an address")
    valid_keys = KEYS_OF_CLIENTS if entity.ip is None else KEYS_OF_ADDRESSES
    for key, limit in limits.items():
        if key not in valid_keys:
            kind = "a user or a client" if entity.ip is None else "an address"
            raise _invalid(f"{kind} has no limit {key!r}, only {', '.join(valid_keys)}")
        if not 0 < limit < float("inf"):
            raise _invalid(f"{key} is {limit}; it must be a number above 0")


def _invalid(text: str) -> PenstockError:
    return PenstockError(Reason.INVALID_ARGUMENT, text)


# ---- changes of quotas


class QuotaAlteration(NamedTuple):
    """The quotas to set and to remove for one entity."""

    entity: QuotaEntity
    put: Mapping[str, float]
    removed: Sequence[str]


def command_of(changes: Iterable[QuotaAlteration]) -> metadata.AlterQuotas:
    """Check the changes. Raises INVALID_ARGUMENT."""
    command = metadata.AlterQuotas()
    for entity, put, removed in changes:
        if len(command.changes) == MAX_QUOTA_CHANGES:
            text = f"a request changes the limits of at most {MAX_QUOTA_CHANGES}: send several requests"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        if any(name is not None and len(name) > MAX_USER_NAME for name in entity):
            raise PenstockError(Reason.INVALID_ARGUMENT, f"a name has more than {MAX_USER_NAME} characters")
        if put and entity.ip and address_of(entity.ip) is None:
            text = f"{entity.ip!r} would match no client: write one IP address, without a port or mask"
            raise PenstockError(Reason.INVALID_ARGUMENT, text)
        # Removed keys get a valid dummy value, so that only their names are checked.
        check_limits(entity, {**dict.fromkeys(removed, 1.0), **put})
        values = [metadata.QuotaValueRecord(key=key, value=value) for key, value in sorted(put.items())]
        command.changes.add(entity=entity_record(entity), put=values, removed=removed)
    return command
