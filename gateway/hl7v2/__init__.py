"""Receives HL7 v2 messages and stores their content as FHIR resources."""
