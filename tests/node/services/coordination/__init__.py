"""Tests of node/services/coordination."""
