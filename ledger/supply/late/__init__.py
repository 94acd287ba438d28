"""Corrects the state when an event arrives after later ones (ADR 0076 and 0077)."""
