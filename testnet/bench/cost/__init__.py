"""Counts the work of common operations, and compares it with their budgets.

Unlike times, counts do not depend on the machine or its load. See docs/internals/speed.md.
"""
