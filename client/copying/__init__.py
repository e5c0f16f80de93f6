"""`penstock topic copy`, and the rules for every topic that is made from another: replicas, retention and denials."""
