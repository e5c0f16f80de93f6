"""The tools around a cluster: `penstock backup`, `bench`, `dev` and `debug`."""
