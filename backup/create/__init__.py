"""The steps of `penstock backup create` and `prune`."""
