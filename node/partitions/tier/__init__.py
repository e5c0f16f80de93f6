"""Tiered storage in a node: records that have left the disks are read from the location of the backups (ADR 76).

A node never writes to the location, which is a folder or a bucket. `cache` loads parts of its objects, and
`partition_tier` reads one partition through that cache. `manager` reports health and updates the pointers: a
partition's pointer is the entry in the metadata that names its tier's index and its start offset.
"""
