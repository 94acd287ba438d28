"""The limits of the EPCIS interface; each name ends in the unit."""

from typing import Final

DOCUMENT_BYTES_MAX: Final = 4 << 20
"""Maximum size of a JSON document to capture."""
QUERY_BYTES_MAX: Final = 1 << 16
"""Maximum size of a named query or subscription request."""
PAGE_MAX: Final = 1_000
"""Maximum number of items per page of a list."""
PAGE_DEFAULT: Final = 30
