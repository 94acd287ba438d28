"""Benchmarks of a local network of real node processes."""
