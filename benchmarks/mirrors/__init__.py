"""How fast a mirror copies another cluster, and how closely it follows."""
