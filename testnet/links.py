"""Links that open the pages as a person of a test network."""

from msgspec.structs import replace

from client.wallets.wallet import WALLET, Wallet
from client.wire import to_base64url


def link(api: str, wallet: Wallet, page: str = "") -> str:
    """Opens `page` ("patient/home") at the node with the URL `api`, signed in with `wallet`.

    The private keys are in the fragment, which browsers do not send. The pages accept it from
    nodes in development mode only.
    """
    key = to_base64url(WALLET.encode(replace(wallet, category_keys=())))
    return f"{api}/app/#/{page}?key={key}"
