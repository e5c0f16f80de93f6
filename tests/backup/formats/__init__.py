"""Tests of backup/formats."""
