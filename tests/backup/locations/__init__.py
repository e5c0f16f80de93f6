"""Tests of backup/locations."""
