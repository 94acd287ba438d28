"""Size and time limits of the FHIR API."""

from typing import Final

DOCUMENT_BYTES_MAX: Final = 8 << 20
"""The maximum size of a resource or bundle, in bytes of JSON."""
SEARCH_FORM_BYTES_MAX: Final = 1 << 16
EVERYTHING_RECORDS_MAX: Final = 10_000
"""The maximum number of records that `$everything` returns on one page."""
LEDGER_SCAN_MAX: Final = 5_000
"""The maximum number of Consents, AuditEvents or Provenances that a search may examine. More cause
a 403."""
HISTORY_VERSIONS_MAX: Final = 100
"""The maximum number of record versions on one page of a FHIR `_history` response."""
BINARY_BYTES_MAX: Final = 256 << 20
"""The maximum size of a Binary in bytes. The consortium's limit for attachments may be lower."""
CHUNK_BYTES: Final = 1 << 16
"""The maximum number of bytes of a streamed response written at a time."""
CHUNK_S_MAX: Final = 30.0
"""The timeout for sending or receiving one chunk of a Binary or export file, in seconds."""
GZIP_BYTES_MIN: Final = 1_024
"""The smallest response, in bytes, that is worth compressing."""
