"""Key management: the vault, and the rotation and granting of category keys."""
