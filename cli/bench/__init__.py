"""Puts load on a cluster and measures it, for `penstock bench`."""
