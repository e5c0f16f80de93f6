"""Backups of a cluster: their format, what the next one needs, and the steps that make, check and restore them."""
