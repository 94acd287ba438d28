"""Keeps the result of rules over sorted facts current, knowing nothing about goods."""
