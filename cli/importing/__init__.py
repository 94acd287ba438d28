"""Imports another server's data as an ordinary FHIR client of the gateway."""
