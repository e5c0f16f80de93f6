"""Bugs that overstep a tolerance of an oracle by little, and scripted worlds that show them. See tests/mutants.md."""
