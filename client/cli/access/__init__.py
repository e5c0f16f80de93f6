"""The commands for who may do what, and how much.

`penstock user`, `whoami`, `acl`, `quota`, `client` and `certificates`.
"""
