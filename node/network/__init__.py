"""The exchange of transactions, blocks and attachments between nodes."""
