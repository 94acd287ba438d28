"""Read-only queries over the supply chain state."""
