"""Invariants and coverage goals that every simulation checks."""
