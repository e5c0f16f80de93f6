"""What any node does for queues, whatever the protocol: finds their coordinators, changes settings, and reads."""
