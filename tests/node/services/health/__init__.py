"""Tests of node/services/health."""
