"""The gRPC services that coordinators answer: consumer groups and transactions."""
