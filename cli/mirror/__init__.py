"""`penstock mirror`: copies another cluster's topics with their offsets unchanged, and moves its clients here."""
