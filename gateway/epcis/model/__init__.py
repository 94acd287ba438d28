"""The EPCIS 2.0 query language, index facets, response documents and schedules, without I/O."""
