"""Capture, indexing, querying and subscription delivery of EPCIS events in the gateway."""
