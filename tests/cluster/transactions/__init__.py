"""Transactions on real nodes: the service, the Python client and commands."""
