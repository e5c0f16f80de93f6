"""How records and bytes spread over the keys and partitions of a topic: `penstock topic keys`."""
