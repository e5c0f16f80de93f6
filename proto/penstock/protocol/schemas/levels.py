"""The compatibility level that applies where nobody has named one."""

from penstock.v1.schema_service_pb2 import COMPATIBILITY_BACKWARD_TRANSITIVE

DEFAULT_COMPATIBILITY = COMPATIBILITY_BACKWARD_TRANSITIVE
"""Records stay, and new consumers begin at the first. So a new schema must read what all earlier versions wrote."""
