"""The library with which a program holds keys, calls a node and verifies its answers."""
