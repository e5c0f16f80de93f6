"""The quotas of prefixes in the metadata image, and their stored form. Pure. The values are frozen."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from penstock.internal.v1 import metadata_pb2 as pb


class PrefixQuotaInfo(NamedTuple):
    """The limits for all whose names begin with a prefix. The keys are those of `protocol.prefix_quotas`."""

    limits: Mapping[str, int]
    """Never empty."""
    noted: Mapping[str, int]
    """The usage that the controller has noted last, for those keys of `limits` that nodes measure."""
    mirror_origin: str = ""
    """What a mirror has copied it from. Empty if it was set or changed in this cluster: then no mirror changes it."""


type PrefixQuotaTable = Mapping[str, PrefixQuotaInfo]
"""By prefix. No prefix begins with another one."""


def prefix_quotas_of(records: Iterable[pb.PrefixQuotaRecord]) -> PrefixQuotaTable:
    """Read the stored form."""
    return {one.prefix: PrefixQuotaInfo(dict(one.limits), dict(one.noted), one.mirror_origin) for one in records}


def prefix_quota_records(table: PrefixQuotaTable) -> list[pb.PrefixQuotaRecord]:
    """Return the stored form."""
    return [pb.PrefixQuotaRecord(prefix=prefix, **table[prefix]._asdict()) for prefix in sorted(table)]
