"""The PBFT replica: a pure state machine that turns messages into effects.

It does no I/O or cryptography, reads no clock and does not interpret transactions. "The engine" is
the code that drives it (`node.blocks.engine`).
"""
