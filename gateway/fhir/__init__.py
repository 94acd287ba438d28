"""The rules of FHIR R4 that need no I/O, storage or clock."""
