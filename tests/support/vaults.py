"""Looks into a gateway's vault."""


def stored_key(vault, name):
    """Returns the category key `name` if `vault` has it, and otherwise None."""
    return vault.category_keys([name]).get(name)
