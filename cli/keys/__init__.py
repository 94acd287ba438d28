"""Commands for wallets, principals and key recovery."""
