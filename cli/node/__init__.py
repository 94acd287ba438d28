"""Commands that create, run and inspect a node."""
