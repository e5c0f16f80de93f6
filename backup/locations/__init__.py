"""Folders and buckets, and the reading of the backups in them. Nothing here calls a cluster."""
