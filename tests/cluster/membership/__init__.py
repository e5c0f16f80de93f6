"""Real nodes join, leave and move, and partitions move between them."""
