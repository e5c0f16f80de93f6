"""Tests of node/services/rpc."""
