"""Tests of client/backup/tiers."""
