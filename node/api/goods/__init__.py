"""Turns the supply view's answers about items and lots into responses."""
