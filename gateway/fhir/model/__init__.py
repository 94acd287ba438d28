"""FHIR R4 as values: resources, bundles and refusals. No I/O, no store, no clock."""
