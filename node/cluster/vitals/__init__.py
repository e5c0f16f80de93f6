"""What only a node itself can know of its health: how its work waits, its clock, certificates, files, limits."""
