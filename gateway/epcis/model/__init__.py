"""The EPCIS 2.0 query language, searchable fields, response documents and schedules. No I/O."""
