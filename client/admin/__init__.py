"""The admin client. It creates, changes and describes topics, groups, brokers and the cluster."""

import sys

from penstock.client.admin.admin import Admin
from penstock.client.admin.cluster import USAGE_TIMEOUT_MS as USAGE_TIMEOUT_MS  # programs may import it from here
from penstock.client.moved import ADMIN_BASES

__all__ = ["Admin"]

for _module, _name in ADMIN_BASES.items():
    setattr(sys.modules[f"{__name__}.{_module}"], _name, Admin)
