"""Connects the parts of a running node. No package below this one knows the whole node."""
