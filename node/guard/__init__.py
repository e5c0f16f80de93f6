"""Access control and quotas: what each client may do, and how much of it."""
