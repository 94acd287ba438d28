"""Checks the form and the rights of an EPCIS event, and records it."""
