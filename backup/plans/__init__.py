"""The decisions of backups, restores and pruning, made from what was read before. Pure."""
