"""The commands of `penstock group`."""
