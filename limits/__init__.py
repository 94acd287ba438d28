"""Bounded tables, queues and budgets that give every user a fair share.

A user that exceeds its share loses its own entries or waits longer; other users are unaffected.
"""
