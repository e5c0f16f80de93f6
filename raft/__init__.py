"""Consensus on the cluster's metadata: the core (pysyncobj with fixes), its journal and transport, the state
machine."""

from socket import inet_ntop

SYSTEM_INET_NTOP = inet_ntop
"""Importing pysyncobj replaces this in `socket` by a function that works only on Windows. `machine` puts it back."""
