"""Rules for proposals, votes and changes to the consortium."""
