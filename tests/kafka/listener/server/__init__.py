"""Tests of node/kafka/server."""
