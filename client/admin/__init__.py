"""The admin client. It creates, changes and describes topics, groups, brokers and the cluster."""

from penstock.client.admin.admin import Admin
from penstock.client.admin.cluster import USAGE_TIMEOUT_MS as USAGE_TIMEOUT_MS  # was here when this was a module

__all__ = ["Admin"]
