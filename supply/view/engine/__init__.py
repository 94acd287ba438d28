"""Evaluates rules over sorted facts, and keeps the result current. It knows nothing about goods."""
