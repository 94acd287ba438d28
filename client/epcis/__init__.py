"""Parsing of EPCIS 2.0 and GS1 data: identifiers, barcodes, vocabularies, events and hash IDs.

Nothing here uses the clock or the network, except `capture` through an interface that it is given.
"""
