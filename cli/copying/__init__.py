"""The work of `penstock topic copy`: reading one topic in order, and writing another in transactions."""
