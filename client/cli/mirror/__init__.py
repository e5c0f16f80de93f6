"""`penstock mirror`: copies another cluster's topics at their own offsets, and moves its programs here."""
