"""The gRPC services for administration: cluster, topics, schemas, users, quotas and backups."""
