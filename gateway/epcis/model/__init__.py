"""EPCIS 2.0 as values: query language, index, documents, schedules. No I/O."""
