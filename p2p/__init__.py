"""The peer network: WebSocket over mutual TLS 1.3, with dialing, rate limits and gossip."""
