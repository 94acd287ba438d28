"""Simulates software upgrades, rule activations and parameter changes under random faults."""
