"""The path of a transaction from admission to a committed block."""
