"""Secures the connections to nodes and to other people's servers, and explains their failures.

Connections between peers do not belong here: they trust only the certificates on the ledger.
"""

import socket
import ssl
from collections.abc import Iterator
from functools import cache


@cache
def tls_context() -> ssl.SSLContext:
    """Returns a context that verifies chains, dates and host names against the system's
    authorities, or those in `SSL_CERT_FILE`."""
    context = ssl.create_default_context()
    # This flag rejects authorities that curl and browsers accept, such as one without key usages.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.set_alpn_protocols(["http/1.1"])
    return context


def failure_cause(error: BaseException) -> str:
    """Returns why a request has failed. An error's own message is not used, because it can contain
    the URL or credentials."""
    for cause in _causes(error):
        match cause:
            case ssl.SSLCertVerificationError(verify_message=reason):
                return f"the certificate is not trusted ({reason.removesuffix('.')})"
            case ssl.SSLError(reason=str(reason)):
                return f"TLS failed ({reason})"
            case socket.gaierror():
                return "the host name is unknown"
            case ConnectionRefusedError():
                return "the connection was refused"
            case TimeoutError():
                return "the connection timed out"
    return "the connection failed or was lost"


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yields `error` and what has led to it, because HTTP libraries wrap the socket's error."""
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
