"""The parts of FHIR search that need no I/O or clock.

`extract` builds a resource's index entry, `query` parses a request, `paging` makes page tokens, and
`summary` trims resources. The index is in `gateway.index.search`.
"""
