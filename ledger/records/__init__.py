"""Rules for records, category keys, erasure, legal holds and care plans."""
