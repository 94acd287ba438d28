"""Logged reads, encrypted writes and erasure of records, whatever their format."""
