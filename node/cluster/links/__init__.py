"""Who reaches whom: each node probes all others, and each knows what all have found (rule 69)."""
