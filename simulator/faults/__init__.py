"""Faults that a simulation injects, from lost messages to Byzantine nodes."""
