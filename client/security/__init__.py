"""TLS and tokens of clients: credentials from files, and diagnoses for when client and broker do not match."""
