"""Checks three rules, with default settings and origins that are 80 ms away:

1. Clients get the same answer as from the origin.
2. They are never much slower than at the origin.
3. What worked once still works while the origin fails.

Prints one table. A failed row fails the run unless tests/fieldtest/known-failures.toml lists it, and so does a listed
row that passes. Speed is relative to a reference in the same run; a row fails below half of its aim.
"""
