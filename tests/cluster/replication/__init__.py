"""Records outlast real nodes that are killed, paused, wiped or restarted."""
