"""Search for the FHIR R4 gateway, as values.

`extract` makes the index entry of a resource, `query` parses a request, `paging` names the next
page, `summary` reduces resources. Nothing here reads a clock, a file or the network; the index
itself is in `gateway.fhir.index`.
"""
