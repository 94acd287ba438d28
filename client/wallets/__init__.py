"""Wallet files, passphrases and key recovery."""
