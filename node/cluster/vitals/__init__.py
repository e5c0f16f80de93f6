"""What only a node itself can know of its health: a slow disk, overload, its clock, certificates, files, limits."""
