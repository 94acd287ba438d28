"""Parsing of EPCIS 2.0 and GS1 data: identifiers, barcodes, vocabularies, events and hash IDs.

Nothing here uses the clock, the network or a key.
"""
