"""The HTTP routes that the gateway adds to the node's API."""
