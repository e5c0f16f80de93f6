"""The APIs that write and read partitions: Produce, Fetch, and lookups of offsets."""
