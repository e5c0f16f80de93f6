"""The admin client. It creates, changes and describes topics, groups, brokers and the cluster."""

from penstock.client.admin.admin import Admin

__all__ = ["Admin"]
