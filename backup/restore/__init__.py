"""The steps of `penstock backup restore` and `verify`."""
