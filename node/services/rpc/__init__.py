"""What all gRPC services stand on: servers, interceptors, statuses, paging, and reads of the metadata."""
