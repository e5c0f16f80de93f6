"""What a topic gets that a restore, a mirror or `topic copy` makes from another: replicas, retention and denials."""
