"""The port and its connections: framing, logins, backpressure, and the table that leads a request to its handler."""
