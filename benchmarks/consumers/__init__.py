"""What consumer groups, subscriptions and queues cost."""
