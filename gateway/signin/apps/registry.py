"""The apps that the operator has listed in `apps.toml`."""

import re
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from gateway.core.operator_file import by_principal

_REDIRECT: Final = re.compile(
    r"(?P<origin>https://[a-z0-9.-]+(:[0-9]+)?|http://(localhost|127\.0\.0\.1|\[::1\])(:[0-9]+)?)"
    r'([/?][!"$-~]*)?|[a-z][a-z0-9+-]*(\.[a-z0-9+-]+)+:/[!"$-~]*'
)
"""An allowed redirect URI: HTTPS, loopback HTTP or an app's scheme (RFC 8252 §7), without `#`."""


class App(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A patient app: its name as patients see it, and the only URIs to which the node may redirect
    a browser with an OAuth authorization code."""

    name: Annotated[str, Meta(min_length=1, max_length=200)]
    redirect_uris: Annotated[tuple[str, ...], Meta(min_length=1)]

    def has_origin(self, origin: str) -> bool:
        """Returns whether a redirect URI of this app has the web `origin` (scheme, host, port)."""
        matches = map(_REDIRECT.fullmatch, self.redirect_uris)
        return any(match and match["origin"] == origin for match in matches)


def read_apps(raw: bytes) -> dict[bytes, App]:
    """Parses `apps.toml` into apps by principal ID. Raises `ValueError` if it is invalid."""
    apps = {}
    for principal, table in by_principal(raw).items():
        try:
            apps[principal] = msgspec.convert(table, App)
        except msgspec.ValidationError as error:
            raise ValueError(f"app {principal.hex()} is invalid: {error}") from None
        if not all(map(_REDIRECT.fullmatch, apps[principal].redirect_uris)):
            raise ValueError(
                f"{principal.hex()} has an invalid redirect URI: use https with a lowercase host, "
                "http on loopback, or a scheme such as com.example.app, and no fragment"
            )
        # A control character, such as a right-to-left override, can garble the approval page.
        if apps[principal].name.isspace() or not apps[principal].name.isprintable():
            raise ValueError(
                f"{principal.hex()} has an invalid name: use visible characters and ordinary spaces"
            )
    return apps
