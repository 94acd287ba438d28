"""Finds recalled goods and their patients in the organization's own records."""
