"""What operators see of real nodes: health, metrics, limits, warnings and the manual's commands."""
