"""Reads, searches and writes FHIR resources for one caller, over any protocol."""
