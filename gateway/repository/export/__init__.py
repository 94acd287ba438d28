"""Bulk export (`$export`), which stores no files and checks consents on each download."""
