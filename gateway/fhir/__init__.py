"""The FHIR R4 data model: resources, bundles and errors. It uses no I/O, storage or clock."""
