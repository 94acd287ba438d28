"""The vault, the organization's category keys in it, and to whom they are released."""
