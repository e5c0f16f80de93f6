"""The commands of `penstock topic`."""
