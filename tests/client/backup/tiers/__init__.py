"""Tests of backup/tiers."""
