"""The client library: wallets, encryption, transaction building, the API client and
verification."""
