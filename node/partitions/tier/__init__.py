"""Tiered storage in a node: records that have left the disks are read from the location of the backups (ADR 76).

A node never writes to the location. `cache` loads parts of objects, `partition_tier` reads one partition with it, and
`manager` changes the pointers in the metadata and reports health.
"""
