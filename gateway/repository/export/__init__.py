"""Bulk export (`$export`). It stores no files, and checks consents again on each download."""
