"""What a container does with an empty disk: it asks the other nodes whether to found a cluster or to join one."""
