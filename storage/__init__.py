"""Durable storage for blocks, state, votes and attachments."""
