"""Verifies, imports and inspects a node's chain."""
