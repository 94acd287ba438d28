"""Scripted scenarios: their format, recording, replay and shrinking."""
