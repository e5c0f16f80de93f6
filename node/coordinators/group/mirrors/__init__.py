"""What group coordinators do for mirrors: they take copied offsets, and one keeps the state of mirrored partitions."""
