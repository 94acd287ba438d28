"""The FHIR R4 REST API, served under /fhir/R4."""
