"""Two whole clusters, a mirror between them, and programs that move from the first to the second."""
