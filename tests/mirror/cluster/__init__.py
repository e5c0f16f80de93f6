"""Mirrors between real clusters."""
