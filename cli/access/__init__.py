"""The commands for access control and quotas.

`penstock user`, `whoami`, `acl`, `quota`, `client` and `certificates`.
"""
