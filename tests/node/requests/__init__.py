"""Tests of node/requests."""
