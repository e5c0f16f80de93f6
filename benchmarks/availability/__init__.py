"""How long clients wait when a node fails."""
