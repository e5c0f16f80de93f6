"""How a cluster behaves under too much load, and under load for a long time."""
