"""The FHIR R4 gateway: resource model, search index and HTTP interface."""
