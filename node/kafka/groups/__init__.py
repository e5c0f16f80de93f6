"""The APIs of consumer groups, in the classic protocol and in that of KIP-848, on the coordinators of gRPC's groups."""
