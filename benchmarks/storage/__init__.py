"""What a large store costs: old data, deletion, repair and tiered storage."""
