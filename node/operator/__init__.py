"""A node's directory, configuration, keys, logs and operator-facing errors."""
