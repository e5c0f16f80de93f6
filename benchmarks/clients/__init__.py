"""What the Python client costs in the application's own process."""
