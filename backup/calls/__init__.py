"""The calls that backups and restores make to a cluster."""
