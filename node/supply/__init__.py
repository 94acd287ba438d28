"""Keeps the supply view up to date with the chain, and answers reads from it."""
