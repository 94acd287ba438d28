"""Encryption of records, keys, notes and serial numbers."""
