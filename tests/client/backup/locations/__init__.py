"""Tests of client/backup/locations."""
