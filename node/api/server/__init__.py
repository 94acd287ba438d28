"""The HTTP server: connections, request parsing, routing and errors."""
