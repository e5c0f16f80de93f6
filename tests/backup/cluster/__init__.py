"""Backups, restores and tiered storage on real nodes."""
