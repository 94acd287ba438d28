"""The gateway's access to its node: the chain, transactions and block consumers."""
