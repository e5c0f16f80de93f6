"""The subprocess that reads records for the console. The node itself never imports this package."""
