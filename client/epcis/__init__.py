"""Parsing of EPCIS 2.0 and GS1 data: identifiers, barcodes, vocabularies, events and hash IDs.

Everything in this package is pure and uses neither the clock nor the network.
"""
