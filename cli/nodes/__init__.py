"""The commands for the cluster and its nodes: `penstock cluster` and `penstock broker`."""
