"""Penstock: a durable, partitioned, replicated log with a gRPC API.

This folder gives the project its import name, and the program `penstock` its entry point. Each sub-package is a
relative symbolic link to the top-level folder that owns it (see ARCHITECTURE.md); always import `penstock.<folder>`,
never the bare folder name.
"""

__version__ = "0.23.0"
