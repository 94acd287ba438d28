"""Commands that govern the consortium."""
