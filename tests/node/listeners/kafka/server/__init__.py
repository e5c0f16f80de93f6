"""Tests of node/listeners/kafka/server."""
