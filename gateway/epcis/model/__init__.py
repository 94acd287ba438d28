"""The parts of EPCIS 2.0 queries that need no I/O: their language, results and schedules."""
