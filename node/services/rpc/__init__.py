"""The infrastructure of all gRPC services: servers, interceptors, statuses, paging, and reads of the metadata."""
