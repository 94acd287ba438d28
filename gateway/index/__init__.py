"""The record index: what can be searched, and who may see it."""
