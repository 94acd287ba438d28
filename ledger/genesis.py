"""The initial state of a consortium."""

from collections.abc import Iterator

from chain.errors import InvalidMessage, Rejected
from chain.genesis import GENESIS, Genesis
from ledger.additions import in_version
from ledger.governance.organizations import add_member, check_joining
from ledger.schema.identity import PARAMETERS, VALIDATOR_SET
from ledger.state import Overlay, decoded
from ledger.versions import RULE_SETS, rule_set


class _Empty:
    def get(self, key: bytes) -> bytes | None:  # noqa: ARG002 - a `StateReader`
        return None

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:  # noqa: ARG002
        return iter(())


def genesis_writes(genesis: Genesis) -> dict[bytes, bytes]:
    """Returns the initial state for a genesis file that has passed `check_genesis`.

    Raises `InvalidMessage` if its rules version is too new, if it uses an addition of a later
    version, or if a principal's id is reserved for an organization.
    """
    version = genesis.parameters.rules_version
    # An import starts from genesis even if this software no longer executes the first rules.
    rule_set(max(version, min(RULE_SETS)))
    in_version(GENESIS, version).encode_checked(genesis)
    state = Overlay(decoded(_Empty()))
    for index, member in enumerate(genesis.members):
        try:
            check_joining(state, member, f"members[{index}]")
        except Rejected as rejection:
            raise InvalidMessage("genesis.reserved_principal", rejection.field) from None
        add_member(state, member)
    state.keep()
    return {
        PARAMETERS.key(): PARAMETERS.encode(genesis.parameters),
        VALIDATOR_SET.key(): genesis.validators.encode(),
        **{key: raw for key, raw in state.encoded().items() if raw is not None},
    }
