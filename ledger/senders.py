"""Defines the permitted senders of actions. Each row of `ledger.rules.RULES` names its senders."""

from enum import Flag, auto
from typing import Final

from chain.errors import Rejected
from ledger.schema.identity import PrincipalEntry


class Senders(Flag):
    """Flags for the kinds of principal that may send an action. `LEASED` also allows leased keys.

    `SERVICE` admits every service, and `GATEWAY` only those on a member's card. Apps cannot send.

    Omit `LEASED` if the action registers or chooses a key for its sender or their organization,
    because that key would outlast the lease (invariant 19 of docs/internals/ledger.md).
    """

    ADMINISTRATOR = auto()
    AUDITOR = auto()
    CLINICIAN = auto()
    DEVICE = auto()
    SERVICE = auto()
    GATEWAY = auto()
    PATIENT = auto()
    PROXY = auto()
    LEASED = auto()

    def check(self, sender: PrincipalEntry) -> None:
        """Raises `Rejected` if `sender` is not of a permitted kind, or signs with a leased key
        although the action requires a wallet."""
        is_listed = sender.kind != "app" and _BY_KIND[sender.kind] in self
        if not is_listed and not (sender.gateway and Senders.GATEWAY in self):
            raise Rejected("sender.wrong_kind", "type")
        if sender.leased and Senders.LEASED not in self:
            raise Rejected("lease.needs_wallet", "type")


_BY_KIND: Final = {name.lower(): senders for name, senders in Senders.__members__.items()}
