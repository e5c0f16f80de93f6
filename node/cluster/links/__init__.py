"""Connectivity between nodes: each node probes all others, and they share their results (rule 69)."""
