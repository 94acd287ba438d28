"""The limits of the HTTP server. Each name includes its unit."""

from typing import Final

# Connections
CONNECTIONS_MAX: Final = 1_024
ANONYMOUS_WINDOW_S: Final = 10.0
"""The window over which connections without a token are counted for each address range."""
ANONYMOUS_HISTORY_S: Final = 60.0
"""How long anonymous connections are remembered for ranking clients by how often they connect. It
is long, because in a large flood each address connects only rarely."""
ANONYMOUS_PARTIES_MAX: Final = 65_536
ANONYMOUS_CONNECTIONS_FEW: Final = 5
"""The maximum number of anonymous connections that a client can open within about ten seconds and
still get priority over clients that flood the port."""
ANONYMOUS_REQUESTS_FREE: Final = 3
"""How many requests without a token a connection can send in a burst before its responses are
delayed. A client that connects often gets only one."""
ANONYMOUS_REQUESTS_S: Final = 500
"""How many delayed responses are released per second, to all anonymous clients together."""
HANDSHAKE_S_MAX: Final = 10.0
"""The time allowed from accepting a socket until its TLS handshake is complete."""
IDLE_S_MAX: Final = 30.0
"""The time allowed from connecting, or the last response, until a request's headers are
complete."""
HEADER_LINE_BYTES_MAX: Final = 8_190
REQUEST_LINE_BYTES_MAX: Final = 1 << 14
"""The longest HTTP request line. It exceeds the URL limit, so that a URL that is too long still
reaches the check that explains the error."""
HEADER_LINES_MAX: Final = 64
READ_BUFFER_BYTES: Final = 1 << 16
UNSENT_BYTES_MAX: Final = 1 << 17
"""How much of a connection's output may wait in the kernel for the client to make room."""
SHUTDOWN_S_MAX: Final = 5.0

# Requests
CALLER_REQUESTS_MAX: Final = 256
"""The maximum number of concurrent requests by one of this member's principals, or by all of
another's."""
ADDRESS_REQUESTS_MAX: Final = 64
"""The maximum number of concurrent anonymous requests from one address range."""
REQUESTS_MAX: Final = 2_048
URL_BYTES_MAX: Final = 8_000
"""The maximum length of the path and query, before decoding."""
QUERY_TEXT_MAX: Final = 1_024
"""The maximum number of characters in one query parameter."""

# Bodies
BODY_MEMORY_BYTES_MAX: Final = 512 << 20
"""The total memory for the bodies of all requests in progress, including their parsed form."""
STREAM_BYTES: Final = 1 << 19
"""The memory reserved for a streamed body."""
JSON_VALUE_BYTES: Final = 192
"""The approximate memory used by one parsed JSON value."""
SUBMISSION_BODY_BYTES_MAX: Final = 4 << 20
DOCUMENT_BODY_BYTES_MAX: Final = 1 << 16
FORM_BODY_BYTES_MAX: Final = 1 << 14
BODY_S_MAX: Final = 30.0
"""The longest pause in a request body."""
CHUNK_S_MAX: Final = 30.0
"""The time allowed for a client to send or receive the next chunk of a stream."""
BATCH_GROUP_MAX: Final = 1_024
BATCH_GROUP_BYTES_MAX: Final = 2 << 20
BATCH_RECHECK_S: Final = 5.0
"""The interval at which a batch upload rechecks its caller's permissions."""

# Responses
RESPONSE_BYTES_MAX: Final = 64 << 20
"""How much content the parts of one response may reserve together."""
RESPONSE_MEMORY_BYTES_MAX: Final = 192 << 20
"""The total size of all responses that are being built or sent. Building one takes a few copies."""
SMALL_RESPONSE_BYTES: Final = 1 << 16
"""A response of up to this size is never refused, because the number of connections limits them."""
BLOCKS_PAGE_MAX: Final = 100
RECORDS_PAGE_MAX: Final = 200
RECORDS_SCAN_MAX: Final = 5_000
"""The maximum number of state entries that one request scans for a list that is filtered by
category or author. At this limit, the page ends early."""
INLINE_BYTES_MAX: Final = 4_096
"""The largest attachment whose content is included in a list of records."""
STATE_KEY_BYTES_MAX: Final = 256
COMMIT_WAIT_MS_DEFAULT: Final = 10_000
COMMIT_WAIT_MS_MAX: Final = 60_000
EVENT_STREAMS_MAX: Final = 64
EVENT_STREAMS_CALLER_MAX: Final = 8
EVENT_BEAT_S: Final = 15.0
ATTACHMENT_CHUNK_BYTES: Final = 1 << 18

# Identity
ASSERTION_TEXT_MAX: Final = 4_096
ASSERTION_LIFE_S_MAX: Final = 300
CLOCK_LEEWAY_S: Final = 10
JTI_TEXT_MAX: Final = 128
JTI_MAX: Final = 65_536
KEY_SETS_MAX: Final = 1_024
"""The maximum number of public key files, one per principal, in the node's `clients` directory."""
KEY_SET_BYTES_MAX: Final = 1 << 16
REGISTERED_KEYS_MAX: Final = 8
KEY_ID_TEXT_MAX: Final = 128
RSA_BITS_MIN: Final = 2_048
RSA_BITS_MAX: Final = 8_192
RSA_EXPONENT_MIN: Final = 65_537
RSA_EXPONENT_MAX: Final = (1 << 32) - 1
TOKEN_LIFE_S: Final = 300
SCOPES_MAX: Final = 64
"""The maximum number of scopes in a token request."""
TOKENS_MAX: Final = 16_384

# Co-signing
COSIGNING_LIFE_MS: Final = 600_000
COSIGNINGS_MAX: Final = 1_024
