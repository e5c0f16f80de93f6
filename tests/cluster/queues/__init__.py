"""Queues on real nodes: the service, the library's workers, commands and monitoring."""
