"""Looks for damage on a running node: `scrubber` reads the store, and `findings` keeps the results across restarts."""
