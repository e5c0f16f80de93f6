"""How costs grow with the number of topics, partitions, groups and connections."""
