"""Copies the schemas of a mirror's source with their ids, before the records that name them (rule 67).

Rule numbers refer to docs/internals/replication-rules.md.
"""

from penstock.mirror.schemas.from_penstock import PenstockSchemaCopier
from penstock.mirror.schemas.from_registry import RegistrySchemaCopier
from penstock.mirror.schemas.registry_settings import RegistrySettings
from penstock.mirror.schemas.writer import SchemaPlan, is_locked, lock_schemas, release_schemas

__all__ = [
    "PenstockSchemaCopier",
    "RegistrySchemaCopier",
    "RegistrySettings",
    "SchemaPlan",
    "is_locked",
    "lock_schemas",
    "release_schemas",
]
