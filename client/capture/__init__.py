"""Captures EPCIS events on the ledger, for the gateway and the commands alike.

All I/O goes through the `Ledger` interface that the caller passes in.
"""
