"""Links that open the web app as a user of a test network."""

from msgspec.structs import replace

from client.wallets.wallet import WALLET, Wallet
from client.wire import to_base64url


def link(api: str, wallet: Wallet, page: str = "") -> str:
    """Returns a link to `page` (such as "patient/home") at node `api`, signed in with `wallet`.

    The private keys are in the URL fragment, which browsers do not send. The web app accepts them
    only from nodes in development mode.
    """
    return f"{api}/app/#/{page}?key={link_key(wallet)}"


def link_key(wallet: Wallet) -> str:
    """Returns the wallet's private keys in base64url, for a link that signs in to the web app."""
    return to_base64url(WALLET.encode(replace(wallet, category_keys=())))
