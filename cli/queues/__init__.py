"""The commands for queues."""
