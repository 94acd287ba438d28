"""The limits of the FHIR interface; each name ends in the unit."""

from typing import Final

DOCUMENT_BYTES_MAX: Final = 8 << 20
"""A resource or a bundle, as JSON."""
SEARCH_FORM_BYTES_MAX: Final = 1 << 16
EVERYTHING_RECORDS_MAX: Final = 10_000
"""Records that one `$everything` opens; for more, use `_type` or `_since`."""
LEDGER_SCAN_MAX: Final = 5_000
"""Consents or accesses that one search examines."""
HISTORY_VERSIONS_MAX: Final = 100
"""On one page."""
BINARY_BYTES_MAX: Final = 256 << 20
"""Size of a Binary; the consortium's own limit for attachments may be lower."""
CHUNK_BYTES: Final = 1 << 16
"""Bytes of a stream in memory at a time."""
CHUNK_S_MAX: Final = 30.0
"""How long the next piece of a stream may take, in either direction."""
GZIP_BYTES_MIN: Final = 1_024
"""A shorter response is not worth compressing."""
