"""Quotas of users, clients and addresses in the metadata image, and their stored form. Pure.

The values are frozen, so any thread may read them. Equal tables have equal bytes. `node.guard.quotas` enforces them.
This module does not know the kinds of quotas or their meaning.
"""

from collections.abc import Mapping
from typing import NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb

EACH = ""
"""The name that stands for the default: each entity that has no limits of its own."""


class QuotaEntity(NamedTuple):
    """The user, client id or address to which quotas apply. A part that is None is not considered."""

    user: str | None = None
    client_id: str | None = None
    ip: str | None = None


type Limits = Mapping[str, float]
"""The limits by name, such as `producer_byte_rate`. Never empty."""
type QuotaTable = Mapping[QuotaEntity, Limits]


def order_of(entity: QuotaEntity) -> tuple[tuple[bool, str], ...]:
    """Return a key that sorts entities."""
    return tuple((name is not None, name or "") for name in entity)


def entity_of(record: pb.QuotaEntityRecord) -> QuotaEntity:
    """Read the stored form of a quota entity."""
    return QuotaEntity(**{field.name: value for field, value in record.ListFields()})


def entity_record(entity: QuotaEntity) -> pb.QuotaEntityRecord:
    """Return the stored form of a quota entity."""
    return pb.QuotaEntityRecord(user=entity.user, client_id=entity.client_id, ip=entity.ip)


def quotas_of(record: pb.QuotaTableRecord) -> QuotaTable:
    """Read the stored form of all limits."""
    return {entity_of(one.entity): {value.key: value.value for value in one.values} for one in record.quotas}


def quotas_record(table: QuotaTable) -> pb.QuotaTableRecord | None:
    """Return the stored form of all limits, or None if there are none."""
    if not table:
        return None
    return pb.QuotaTableRecord(
        quotas=[
            pb.QuotaRecord(
                entity=entity_record(entity),
                values=[pb.QuotaValueRecord(key=key, value=value) for key, value in sorted(table[entity].items())],
            )
            for entity in sorted(table, key=order_of)
        ]
    )


class QuotaSnapshotEncoder:
    """An encoder of the quotas of successive images for MetadataSnapshot.

    A table that did not change is not encoded again, because consensus stops while a snapshot is made.
    """

    def __init__(self) -> None:
        self._known: tuple[QuotaTable, bytes] = ({}, b"")

    def encode(self, table: QuotaTable) -> bytes:
        """Return the serialized field `quotas` of MetadataSnapshot. It is empty if there are no limits."""
        if table is not self._known[0]:
            part = pb.MetadataSnapshot(quotas=quotas_record(table))
            self._known = table, part.SerializeToString(deterministic=True)
        return self._known[1]
