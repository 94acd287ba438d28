"""The consortium's rules, as a deterministic state machine (docs/internals/ledger.md).

This package does no I/O and uses no clock or randomness.
"""
