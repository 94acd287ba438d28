"""A node's HTTP API: its routes, authentication and server."""
