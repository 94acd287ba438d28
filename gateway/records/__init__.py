"""Reading, writing, access logging, indexing and erasure of records in the gateway."""
